import { useState } from 'preact/hooks'
import { call } from '../api.ts'
import { printable } from '../bytes.ts'
import { count, limitSize, many, moment, rate } from '../format.ts'
import { go, href, usePoll } from '../hooks.ts'
import { memberName, word } from '../names.tsx'
import { Answered, Aside, Badge, Command, Doing, Empty, Facts, Field, Heading, Notice, Quota, Rows, Search } from '../parts.tsx'
import { consoleAt } from '../tenancy.ts'
import type { SeatStatus, TenantLimits, TenantStatus } from '../types.ts'
import { ChangeLimits, useLimits } from './tenantlimits.tsx'

/** listTenants returns all tenants, with unhealthy tenants first and deleted tenants last. */
export async function listTenants(signal: AbortSignal): Promise<TenantStatus[]> {
  return (await call<{ tenants?: TenantStatus[] }>('tenantadmin/list', { deleted: true }, signal)).tenants ?? []
}

function matches(one: TenantStatus, find: string): boolean {
  return [one.tenant.name, one.trouble, state(one), ...(one.seats ?? []).map(host)].some(text => text?.toLowerCase().includes(find))
}

export function Tenants({ query }: { query: URLSearchParams }) {
  const polled = usePoll(listTenants, 5000)
  const [typed, setTyped] = useState('')
  const [creating, setCreating] = useState(false)
  const find = typed.trim().toLowerCase()
  return (
    <>
      <Heading title="Tenants" polled={polled}>
        <Search label="Find a tenant by name, host or state" hint="Name, host or state" value={typed} change={setTyped} />
        <button type="button" class="primary" disabled={!polled.data} onClick={() => setCreating(true)}>Create a tenant</button>
      </Heading>
      {creating && <Create close={() => { setCreating(false); polled.refresh() }} />}
      <Answered polled={polled}>
        {all => {
          const found = all.filter(one => matches(one, find))
          // Select by number, because a deleted tenant may have the same name as another tenant.
          const chosen = all.find(one => String(one.tenant.number) === query.get('number'))
          return (
            <>
              {all.length > 0 && <p class="faint">{summary(all)}</p>}
              <div class={chosen ? 'split tall tenants' : 'tall tenants'}>
                {found.length === 0
                  ? <Empty>{find ? 'No tenant matches that name, host or state.' : 'There are no tenants yet. A tenant is a separate etcd cluster, with its own keys and users, that runs on these members.'}</Empty>
                  : (
                    <Rows key={find} items={found} height={37} name="Tenants" head={
                      <tr><th>Name</th><th>State</th><th>Size</th><th class="number optional">Revision</th><th class="number roomy">Requests/s</th><th class="number optional">Clients</th><th class="optional">Hosts</th><th class="optional"><span class="unseen">Console</span></th></tr>
                    } row={one => <Row key={one.tenant.number} status={one} chosen={one === chosen} />} />
                    )}
                {chosen && <About key={chosen.tenant.number} status={chosen} changed={polled.refresh} />}
              </div>
            </>
          )
        }}
      </Answered>
    </>
  )
}

function Create({ close }: { close: () => void }) {
  const [name, setName] = useState('')
  const [open, setOpen] = useState(false)
  const limits = useLimits()
  return (
    <Doing close={close} ready={name !== '' && limits.valid} deed={{
      title: 'Create a tenant', button: 'Create', command: `kvctl tenant create ${name ? word(name) : 'NAME'}${open ? ' --open' : ''}${limits.flags}`,
      what: <p>The tenant starts empty. A limit of 0 means unlimited. If the host cluster has authentication, the tenant admits no clients until it has a client CA or its own authentication, or is open. To set a client CA, add <code>--client-ca</code> to the command.</p>,
      act: async () => {
        const { notes = [] } = await call<{ notes?: string[] }>('tenantadmin/create', { name, settings: { ...limits.changed, ...open && { open } } })
        return <>{name} was created.{notes.map(note => <Notice key={note} tone="warn" title={printable(note)} />)}</>
      },
    }}>
      <Field label="Name" hint="Up to 63 lowercase letters, digits and hyphens.">
        <input value={name} onInput={event => setName(event.currentTarget.value.trim())} spellcheck={false} autocapitalize="none" autocomplete="off" autofocus />
      </Field>
      {limits.fields}
      <label class="check"><input type="checkbox" checked={open} onChange={event => setOpen(event.currentTarget.checked)} /> Open: admit clients without credentials</label>
    </Doing>
  )
}

/** ChangeOpen sets or removes the mark that lets a tenant admit clients without credentials. */
function ChangeOpen({ name, open, close }: { name: string, open: boolean, close: () => void }) {
  return (
    <Doing close={close} deed={{
      title: `${open ? 'Open' : 'Close'} ${printable(name)}`, button: open ? 'Open the tenant' : 'Close the tenant',
      command: `kvctl tenant set ${word(name)} --open${open ? '' : '=false'}`,
      what: open
        ? <p>Every client that can connect will be able to read and write all keys of this tenant, until it enables its own authentication.</p>
        : <p>If the host cluster has authentication and the tenant does not, its clients are disconnected and rejected.</p>,
      act: async () => {
        await call('tenantadmin/change', { name, settings: { open } })
        return <>{printable(name)} is {open ? 'open' : 'no longer open'}.</>
      },
    }} />
  )
}

function summary(all: readonly TenantStatus[]): string {
  const deleted = all.filter(one => one.tenant.state === 'DELETED').length
  const troubled = all.filter(one => one.trouble).length
  return `${many(all.length - deleted, 'tenant')}, ${troubled ? count(troubled) : 'none'} unhealthy${deleted ? `; ${count(deleted)} deleted` : ''}`
}

function state({ tenant, trouble, closed }: TenantStatus): string {
  if (tenant.state === 'DELETED') return 'deleted'
  if (tenant.state === 'RESTORING') return 'being restored'
  if (trouble) return 'unhealthy'
  return closed ? 'closed' : 'healthy'
}

function State({ status }: { status: TenantStatus }) {
  const words = state(status)
  return <Badge tone={status.trouble ? 'bad' : words === 'healthy' ? 'good' : 'plain'}>{words}</Badge>
}

function host(seat: SeatStatus): string {
  return memberName(seat.host_name, seat.host)
}

function Row({ status, chosen }: { status: TenantStatus, chosen: boolean }) {
  const { tenant } = status
  const name = printable(tenant.name)
  const to = href('tenants', { number: String(tenant.number) })
  const page = consoleAt(status.client_urls, location.hostname)
  const trouble = printable(status.trouble ?? '')
  return (
    <tr class={chosen ? 'chosen' : ''} onClick={event => { if (!(event.target instanceof HTMLAnchorElement)) go(to) }}>
      <td class="clip" title={name}><a href={to} aria-current={chosen || undefined}>{name}</a></td>
      <td class="clip" title={trouble}><State status={status} /> <span class="faint optional">{trouble}</span></td>
      <td><Quota used={status.bytes} quota={tenant.limits?.bytes} /></td>
      <td class="number optional">{count(status.revision)}</td>
      <td class="number roomy">{rate(status.requests_per_second)}</td>
      <td class="number optional">{count(status.connections)}</td>
      <td class="clip optional">{(status.seats ?? []).map(host).sort().join(', ')}</td>
      <td class="optional">{page && <a href={page} target="_blank" rel="noreferrer" aria-label={`Console of ${name}`}>Console</a>}</td>
    </tr>
  )
}

function About({ status, changed }: { status: TenantStatus, changed: () => void }) {
  const { tenant } = status
  const page = consoleAt(status.client_urls, location.hostname)
  const name = printable(tenant.name)
  const refused = (status.seats ?? []).reduce((sum, seat) => sum + Number(seat.report?.refused ?? 0), 0)
  const admission = admissionLines(status.seats ?? [])
  const [opening, setOpening] = useState<boolean>()
  const [limiting, setLimiting] = useState(false)
  return (
    <Aside title={name} back={href('tenants')}>
      {opening !== undefined && <ChangeOpen name={tenant.name} open={opening} close={() => { setOpening(undefined); changed() }} />}
      {limiting && <ChangeLimits status={status} close={() => { setLimiting(false); changed() }} />}
      {status.trouble
        ? <Notice tone="bad" title={printable(status.trouble)}>{status.advice && <Command text={printable(status.advice)} />}</Notice>
        : <p><State status={status} /></p>}
      {(tenant.state ?? 'SERVING') === 'SERVING' && <div class="deeds"><button type="button" onClick={() => setLimiting(true)}>Change quota and limits…</button></div>}
      {tenant.state === 'DELETED' && (
        <Notice tone="plain" title={`Its data is kept until ${moment(unix(tenant.purge_unix))}.`}>
          <Command text={`kvctl tenant undelete ${word(name)} --number ${tenant.number}`} />
        </Notice>
      )}
      <Facts facts={[
        ['Console', (tenant.state ?? 'SERVING') === 'SERVING' && (
          <>
            {page && <p><a href={page} target="_blank" rel="noreferrer">{page}</a>{tenant.client_ca && ' (requires a client certificate from its CA)'}, or as root:</p>}
            <Command text={`kvctl --tenant ${word(name)} console`} />
          </>
        )],
        ['Access', (tenant.state ?? 'SERVING') === 'SERVING' && (status.closed || tenant.open) && (
          <>
            <p>{tenant.open ? 'Open: it needs no credentials unless it has its own authentication.' : 'Closed: it admits no clients until it has a client CA or its own authentication.'}</p>
            <button type="button" onClick={() => setOpening(!tenant.open)}>{tenant.open ? 'Close the tenant…' : 'Open the tenant…'}</button>
          </>
        )],
        ['Client URLs', status.client_urls?.map(url => <code key={url} class="line">{printable(url)}</code>)],
        ['Size', <Quota used={status.bytes} quota={tenant.limits?.bytes} />],
        ['Revision', count(status.revision)],
        ['Clients', `${many(Number(status.connections ?? 0), 'connection')}, ${many(Number(status.watches ?? 0), 'watch', 'watches')}, ${rate(status.requests_per_second)} requests/s`],
        ['Members', <ul>{(status.seats ?? []).map(seat => <li key={seat.member_id}><a href={href('members', { id: seat.host })}>{host(seat)}</a>: {doing(seat)}</li>)}</ul>],
        ['Limits', <Limits limits={tenant.limits ?? {}} />],
        ['Rejected by limits', refused > 0 && count(refused)],
        ['Waits and rejections', admission.length > 0 && <ul>{admission.map(line => <li key={line}>{line}</li>)}</ul>],
        ['Created', moment(unix(tenant.created_unix))],
      ]} />
    </Aside>
  )
}

/** admissionLines has one line for each reason, with the sums over all members. */
function admissionLines(seats: readonly SeatStatus[]): string[] {
  const all = seats.flatMap(seat => seat.report?.admission ?? [])
  return [...new Set(all.map(one => one.reason))].sort().map(reason => {
    const sum = (field: 'waits' | 'wait_seconds' | 'rejections') => all.reduce((n, one) => one.reason === reason ? n + Number(one[field] ?? 0) : n, 0)
    const total = sum('wait_seconds') > 0 ? ` (${sum('wait_seconds').toFixed(3)} s in total)` : ''
    return `${printable(reason)}: ${many(sum('waits'), 'wait')}${total}, ${many(sum('rejections'), 'rejection')}`
  })
}

function unix(seconds: string | undefined): Date {
  return new Date(1000 * Number(seconds ?? 0))
}

function doing({ state, report, member_id }: SeatStatus): string {
  const moves = state === 'JOINING' ? 'joining; ' : state === 'LEAVING' ? 'leaving; ' : ''
  if (!report) return moves + 'not responding'
  return moves + printable(report.failure ?? report.lacks ?? (report.leader === member_id ? 'leader' : 'follower'))
}

function Limits({ limits }: { limits: TenantLimits }) {
  const lines = [
    limits.requests && `${count(limits.requests)} requests/s`,
    limits.writes && `${count(limits.writes)} writes/s`,
    limits.traffic && `${limitSize(limits.traffic)}/s`,
    limits.connections && `${many(Number(limits.connections), 'connection')} per member`,
    limits.watches && `${many(Number(limits.watches), 'watch', 'watches')} per member`,
    limits.shards && many(Number(limits.shards), 'shard'),
  ].filter(line => line)
  return lines.length ? <ul>{lines.map(line => <li key={line}>{line}</li>)}</ul> : <>none</>
}
