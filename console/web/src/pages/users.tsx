import { useState } from 'preact/hooks'
import { call, explain, forbidden, whoami } from '../api.ts'
import { after, fromBase64, next, printable, read, toBase64, type Bytes } from '../bytes.ts'
import { many } from '../format.ts'
import { href, usePoll, type Polled } from '../hooks.ts'
import { commandWith } from '../names.tsx'
import { Answered, Aside, Badge, Doing, Empty, Field, Heading, Notice } from '../parts.tsx'
import { kinds, lostByGrant, permits, words, type Kind, type Permission, type Role } from '../permits.ts'

interface All { enabled: boolean, users: string[], roles: string[] }

async function look(signal: AbortSignal): Promise<All> {
  const [status, users, roles] = await Promise.all([
    call<{ enabled?: boolean }>('auth/status', {}, signal),
    call<{ users?: string[] }>('auth/user/list', {}, signal),
    call<{ roles?: string[] }>('auth/role/list', {}, signal),
  ])
  return { enabled: status.enabled ?? false, users: users.users ?? [], roles: roles.roles ?? [] }
}

async function role(name: string, signal?: AbortSignal): Promise<Role> {
  const { perm } = await call<{ perm?: Permission[] }>('auth/role/get', { role: name }, signal)
  return { name, permissions: perm ?? [] }
}

async function rolesOf(user: string, signal?: AbortSignal): Promise<Role[]> {
  const { roles } = await call<{ roles?: string[] }>('auth/user/get', { name: user }, signal)
  return Promise.all((roles ?? []).map(one => role(one, signal)))
}

type Deeds = 'user' | 'role' | 'switch'

export function Users({ query }: { query: URLSearchParams }) {
  const polled = usePoll(look, 15_000)
  const [deed, setDeed] = useState<Deeds>()
  const user = query.get('user'), chosen = query.get('role')
  const close = () => { setDeed(undefined); polled.refresh() }
  if (forbidden(polled.error) && whoami()) return <Own user={whoami()} />
  return (
    <>
      <Heading title="Users" polled={polled}>
        <button type="button" disabled={!polled.data} onClick={() => setDeed('role')}>New role</button>
        <button type="button" class="primary" disabled={!polled.data} onClick={() => setDeed('user')}>New user</button>
      </Heading>
      <Answered polled={polled}>
        {all => (
          <div class={user ?? chosen ? 'split' : 'columns'}>
            <div class="stack">
              <section class="panel line">
                <div>
                  <h2>Authentication is {all.enabled ? 'enabled' : 'disabled'}</h2>
                  <p class="faint">{all.enabled ? 'Every request must be authenticated, and the user’s roles determine what is allowed.' : 'Any client that can reach a member has full access. Users and roles take effect once you enable authentication.'}</p>
                </div>
                <button type="button" onClick={() => setDeed('switch')}>{all.enabled ? 'Disable' : 'Enable'}</button>
              </section>
              <Names title="Users" kind="user" names={all.users} chosen={user} none="There are no users yet." />
              <Names title="Roles" kind="role" names={all.roles} chosen={chosen} none="There are no roles yet. The built-in root role grants full access." />
            </div>
            {user !== null && <AboutUser key={user} user={user} all={all} changed={polled.refresh} />}
            {user === null && chosen !== null && <AboutRole key={chosen} name={chosen} changed={polled.refresh} />}
            {deed === 'user' && <NewUser close={close} />}
            {deed === 'role' && <NewRole close={close} />}
            {deed === 'switch' && <Switch all={all} close={close} />}
          </div>
        )}
      </Answered>
    </>
  )
}

function Names({ title, kind, names, chosen, none }: { title: string, kind: 'user' | 'role', names: string[], chosen: string | null, none: string }) {
  return (
    <section class="panel">
      <h2>{title}</h2>
      {names.length === 0
        ? <Empty>{none}</Empty>
        : (
          <ul class="names" aria-label={title}>
            {names.map(name => <li key={name}><a href={href('users', { [kind]: name })} aria-current={name === chosen || undefined}>{printable(name)}</a></li>)}
          </ul>
          )}
    </section>
  )
}

/** Own is the page for a user who may not list other users. It shows only that user's roles and permissions. */
function Own({ user }: { user: string }) {
  const polled = usePoll(signal => rolesOf(user, signal), 0, [user])
  return (
    <>
      <Heading title="Users" />
      <Answered polled={polled}>
        {roles => (
          <section class="panel stack">
            <h2>You are {printable(user)}</h2>
            <Permitted roles={roles} />
            <p class="faint">Viewing other users requires the root role.</p>
          </section>
        )}
      </Answered>
    </>
  )
}

function Permitted({ roles }: { roles: Role[] }) {
  if (roles.length === 0) return <Empty>No roles, and therefore no permissions.</Empty>
  return (
    <ul class="roles">
      {roles.map(one => (
        <li key={one.name}>
          <b>{printable(one.name)}</b>
          <Permissions role={one} />
        </li>
      ))}
    </ul>
  )
}

function Permissions({ role, revoke }: { role: Role, revoke?: (permission: Permission) => void }) {
  if (role.name === 'root') return <p class="faint">Full access.</p>
  if (role.permissions.length === 0) return <p class="faint">No permissions yet.</p>
  return (
    <ul class="permissions">
      {role.permissions.map((one, i) => (
        <li key={i}>
          <Badge>{kinds[one.permType ?? 'READ']}</Badge><span>{words(one)}</span>
          {revoke && <button type="button" class="quiet" onClick={() => revoke(one)}>Revoke</button>}
        </li>
      ))}
    </ul>
  )
}

function AboutUser({ user, all, changed }: { user: string, all: All, changed: () => void }) {
  const polled: Polled<Role[]> = usePoll(signal => rolesOf(user, signal), 15_000, [user])
  const [deed, setDeed] = useState<'password' | 'delete' | 'grant' | { revoke: string }>()
  const close = () => { setDeed(undefined); polled.refresh(); changed() }
  const name = printable(user)
  return (
    <Aside title={name} back={href('users')}>
      {!all.users.includes(user) && deed === undefined
        ? <Empty>This user no longer exists.</Empty>
        : (
          <Answered polled={polled}>
            {roles => (
              <>
                <Permitted roles={roles} />
                <div class="deeds">
                  <button type="button" onClick={() => setDeed('grant')}>Grant role</button>
                  {roles.map(one => <button key={one.name} type="button" onClick={() => setDeed({ revoke: one.name })}>Revoke {printable(one.name)}</button>)}
                  <button type="button" onClick={() => setDeed('password')}>Change password</button>
                  <button type="button" onClick={() => setDeed('delete')}>Delete</button>
                </div>
                <May roles={roles} name={name} />
                {deed === 'grant' && <GiveRole user={user} roles={['root', ...all.roles.filter(one => one !== 'root')].filter(one => !roles.some(has => has.name === one))} close={close} />}
                {deed === 'password' && <Password user={user} close={close} />}
                {typeof deed === 'object' && (
                  <Doing close={close} deed={{
                    title: `Revoke a role from ${name}`, button: 'Revoke', command: commandWith('kvctl user revoke-role', user, deed.revoke),
                    what: <p>{name} immediately loses the permissions that only the role {printable(deed.revoke)} grants. Watches that are no longer permitted are canceled.</p>,
                    act: async () => { await call('auth/user/revoke', { name: user, role: deed.revoke }); return 'The role was revoked.' },
                  }} />
                )}
                {deed === 'delete' && (
                  <Doing close={close} deed={{
                    title: `Delete ${name}`, button: 'Delete', danger: true, command: commandWith('kvctl user delete', user),
                    what: <p>{name} can no longer sign in, and the user’s tokens are rejected. Keys that {name} wrote are kept.</p>,
                    act: async () => { await call('auth/user/delete', { name: user }); return `${name} was deleted.` },
                  }} />
                )}
              </>
            )}
          </Answered>
          )}
    </Aside>
  )
}

/** May shows whether a user can read and write a key, or all keys with a prefix. */
function May({ roles, name }: { roles: Role[], name: string }) {
  const [text, setText] = useState('')
  const [prefix, setPrefix] = useState(false)
  let key: Bytes | undefined, wrong = ''
  try {
    key = text === '' ? undefined : read(text)
  } catch (error) {
    wrong = explain(error)
  }
  const answer = (kind: 'READ' | 'WRITE') => {
    const by = permits(roles, kind, { from: key as Bytes, to: prefix ? after(key as Bytes) : next(key as Bytes) })
    return <li>{by ? <Badge tone="good">yes</Badge> : <Badge tone="bad">no</Badge>}<span>{kind === 'READ' ? 'read' : 'write'}{by && <span class="faint"> via {by.map(printable).join(' and ')}</span>}</span></li>
  }
  return (
    <div class="stack may">
      <Field label={`Check what ${name} can do with a key`} wrong={wrong}>
        <input value={text} onInput={event => setText(event.currentTarget.value)} placeholder="Key" spellcheck={false} autocapitalize="none" autocomplete="off" />
      </Field>
      <label class="check"><input type="checkbox" checked={prefix} onChange={event => setPrefix(event.currentTarget.checked)} /> Treat as a prefix</label>
      {key && <ul class="permissions" aria-live="polite">{answer('READ')}{answer('WRITE')}</ul>}
    </div>
  )
}

function AboutRole({ name, changed }: { name: string, changed: () => void }) {
  const polled = usePoll(signal => role(name, signal), 15_000, [name])
  const [deed, setDeed] = useState<'grant' | 'delete' | Permission>()
  const close = () => { setDeed(undefined); polled.refresh(); changed() }
  const shown = printable(name)
  return (
    <Aside title={`Role ${shown}`} back={href('users')}>
      <Answered polled={polled}>
        {one => (
          <>
            <Permissions role={one} {...(name !== 'root' && { revoke: setDeed })} />
            {name !== 'root' && (
              <div class="deeds">
                <button type="button" onClick={() => setDeed('grant')}>Grant permission</button>
                <button type="button" onClick={() => setDeed('delete')}>Delete</button>
              </div>
            )}
            {deed === 'grant' && <Grant name={name} granted={one.permissions} close={close} />}
            {typeof deed === 'object' && (
              <Doing close={close} deed={{
                title: 'Revoke a permission', button: 'Revoke', command: revocation(name, deed),
                what: <p>The role {shown} immediately loses the permission to {kinds[deed.permType ?? 'READ']}: {words(deed)}.</p>,
                act: async () => { await call('auth/role/revoke', { role: name, key: deed.key ?? '', range_end: deed.range_end ?? '' }); return 'The permission was revoked.' },
              }} />
            )}
            {deed === 'delete' && (
              <Doing close={close} deed={{
                title: `Delete the role ${shown}`, button: 'Delete', danger: true, command: commandWith('kvctl role delete', name),
                what: <p>The role is revoked from all users, who lose the permissions that only this role grants.</p>,
                act: async () => { await call('auth/role/delete', { role: name }); return 'The role was deleted.' },
              }} />
            )}
          </>
        )}
      </Answered>
    </Aside>
  )
}

function revocation(role: string, permission: Permission): string {
  return commandWith('kvctl role revoke-permission', role, fromBase64(permission.key), ...permission.range_end ? [fromBase64(permission.range_end)] : [])
}

function Grant({ name, granted, close }: { name: string, granted: Permission[], close: () => void }) {
  const [text, setText] = useState('')
  const [kind, setKind] = useState<Kind>('READ')
  const [scope, setScope] = useState<'prefix' | 'key' | 'all'>('prefix')
  let permission: Permission | undefined, wrong = ''
  try {
    const key = read(scope === 'all' ? '' : text) // the text field is hidden for this scope
    if (scope === 'all') permission = { permType: kind, key: 'AA==', range_end: 'AA==' }
    else if (key.length) permission = { permType: kind, key: toBase64(key), range_end: scope === 'prefix' ? toBase64(after(key)) : '' }
  } catch (error) {
    wrong = explain(error)
  }
  const lost = permission && lostByGrant(granted, permission)
  return (
    <Doing close={close} ready={permission !== undefined} deed={{
      title: `Grant a permission to ${printable(name)}`, button: 'Grant',
      what: (
        <>
          <p>{permission ? <>Users with this role can {kinds[kind]}: {words(permission)}.</> : 'Specify the keys that the permission applies to.'}</p>
          {lost && <Notice tone="warn" title={`This grant replaces the role’s permission to ${kinds[lost]} these keys.`}>To allow both, choose “{kinds.READWRITE}”.</Notice>}
        </>
      ),
      act: async () => { await call('auth/role/grant', { name, perm: permission }); return 'The permission was granted.' },
    }}>
      <div class="pair">
        <Field label="Access"><select value={kind} onChange={event => setKind(event.currentTarget.value as Kind)}>{Object.entries(kinds).map(([value, words]) => <option key={value} value={value}>{words}</option>)}</select></Field>
        <Field label="Scope">
          <select value={scope} onChange={event => setScope(event.currentTarget.value as typeof scope)}>
            <option value="prefix">keys with a prefix</option><option value="key">one key</option><option value="all">all keys</option>
          </select>
        </Field>
      </div>
      {scope !== 'all' && (
        <Field label={scope === 'prefix' ? 'Prefix' : 'Key'} wrong={wrong}>
          <input value={text} onInput={event => setText(event.currentTarget.value)} spellcheck={false} autocapitalize="none" autocomplete="off" autofocus />
        </Field>
      )}
    </Doing>
  )
}

function GiveRole({ user, roles, close }: { user: string, roles: string[], close: () => void }) {
  const [chosen, setChosen] = useState(roles.find(one => one !== 'root') ?? roles[0] ?? '')
  return (
    <Doing close={close} ready={chosen !== ''} deed={{
      title: `Grant a role to ${printable(user)}`, button: 'Grant', command: commandWith('kvctl user grant-role', user, chosen || 'ROLE'),
      what: <p>{chosen === '' ? 'The user already has every role.' : chosen === 'root' ? `${printable(user)} gets full access, including managing users and the cluster.` : `${printable(user)} immediately gets the permissions of ${printable(chosen)}.`}</p>,
      act: async () => { await call('auth/user/grant', { user, role: chosen }); return 'The role was granted.' },
    }}>
      <Field label="Role"><select value={chosen} onChange={event => setChosen(event.currentTarget.value)}>{roles.map(one => <option key={one} value={one}>{printable(one)}</option>)}</select></Field>
    </Doing>
  )
}

function NewUser({ close }: { close: () => void }) {
  const [name, setName] = useState('')
  const [password, setPassword] = useState('')
  return (
    <Doing close={close} ready={name !== '' && password !== ''} deed={{
      title: 'New user', button: 'Create', what: <p>{name ? printable(name) : 'The user'} can sign in, but has no permissions until you grant a role.</p>,
      act: async () => { await call('auth/user/add', { name, password }); return `${printable(name)} was created. Select the user to grant a role.` },
    }}>
      <Field label="Name"><input value={name} onInput={event => setName(event.currentTarget.value)} autocomplete="off" autocapitalize="none" spellcheck={false} autofocus /></Field>
      <Field label="Password"><input type="password" value={password} onInput={event => setPassword(event.currentTarget.value)} autocomplete="new-password" /></Field>
    </Doing>
  )
}

function Password({ user, close }: { user: string, close: () => void }) {
  const [password, setPassword] = useState('')
  return (
    <Doing close={close} ready={password !== ''} deed={{
      title: `Change the password of ${printable(user)}`, button: 'Change', command: commandWith('kvctl user passwd', user),
      what: <p>The old password and its tokens stop working immediately{user === whoami() && ': you will have to sign in again'}.</p>,
      act: async () => { await call('auth/user/changepw', { name: user, password }); return 'The password was changed.' },
    }}>
      <Field label="New password"><input type="password" value={password} onInput={event => setPassword(event.currentTarget.value)} autocomplete="new-password" autofocus /></Field>
    </Doing>
  )
}

function NewRole({ close }: { close: () => void }) {
  const [name, setName] = useState('')
  return (
    <Doing close={close} ready={name !== ''} deed={{
      title: 'New role', button: 'Create', command: commandWith('kvctl role add', name || 'ROLE'), what: <p>A new role has no permissions.</p>,
      act: async () => { await call('auth/role/add', { name }); return 'The role was created. Select it to grant permissions.' },
    }}>
      <Field label="Name"><input value={name} onInput={event => setName(event.currentTarget.value)} autocomplete="off" autocapitalize="none" spellcheck={false} autofocus /></Field>
    </Doing>
  )
}

function Switch({ all, close }: { all: All, close: () => void }) {
  // The dialog must not turn into its opposite if another client makes the same change.
  const [enabled] = useState(all.enabled)
  if (enabled) {
    return (
      <Doing close={close} deed={{
        title: 'Disable authentication', button: 'Disable', danger: true, confirm: 'disable', command: 'kvctl auth disable',
        what: <p>Any client that can reach a member will have full access. Users and roles are kept.</p>,
        act: async () => { await call('auth/disable'); return 'Authentication is disabled.' },
      }} />
    )
  }
  const root = all.users.includes('root')
  return (
    <Doing close={close} ready={root} deed={{
      title: 'Enable authentication', button: 'Enable', command: 'kvctl auth enable',
      what: root
        ? (
          <ul class="list">
            <li>Every request must then be authenticated. Clients without credentials are rejected.</li>
            <li>The root user must have the root role. You will need to sign in as one of {many(all.users.length, 'user')}.</li>
          </ul>
          )
        : <Notice tone="warn" title="A root user is required.">Create the user root and grant it the root role.</Notice>,
      act: async () => { await call('auth/enable'); return 'Authentication is enabled.' },
    }} />
  )
}
