// The application shell: sign-in and navigation.
import type { ComponentType } from 'preact'
import { useEffect, useState } from 'preact/hooks'
import { answered, call, explain, onStopped, rejectsCertificate, setCode, setToken, wantsCode, wantsName, whoami } from './api.ts'
import { usePlace } from './hooks.ts'
import { clusterNames } from './identity.ts'
import { Badge, Field, Notice } from './parts.tsx'
import { inTenant, recognise } from './tenancy.ts'
import { Theme } from './theme.tsx'
import { Backups } from './pages/backup.tsx'
import { Events } from './pages/events.tsx'
import { Heat } from './pages/heat.tsx'
import { Keys } from './pages/keys.tsx'
import { Members } from './pages/members.tsx'
import { Overview } from './pages/overview.tsx'
import { Requests } from './pages/requests.tsx'
import { Settings } from './pages/settings.tsx'
import { Shards } from './pages/shards.tsx'
import { Space } from './pages/space.tsx'
import { listTenants, Tenants } from './pages/tenants.tsx'
import { Users } from './pages/users.tsx'
import type { Member } from './types.ts'

interface Page { path: string, name: string, show: ComponentType<{ query: URLSearchParams }> }

const allPages: Page[] = [
  { path: '', name: 'Overview', show: Overview },
  { path: 'events', name: 'Events', show: Events },
  { path: 'members', name: 'Members', show: Members },
  { path: 'tenants', name: 'Tenants', show: Tenants },
  { path: 'shards', name: 'Shards', show: Shards },
  { path: 'keys', name: 'Keys', show: Keys },
  { path: 'heat', name: 'Heat', show: Heat },
  { path: 'requests', name: 'Requests', show: Requests },
  { path: 'space', name: 'Space', show: Space },
  { path: 'backup', name: 'Backup', show: Backups },
  { path: 'users', name: 'Users', show: Users },
  { path: 'settings', name: 'Settings', show: Settings },
]

/** useTenants reports whether the user can list tenants. After an error, it checks again on every page change. */
function useTenants(open: boolean, page: string): boolean {
  const [available, setAvailable] = useState(false)
  useEffect(() => {
    if (!open) setAvailable(false)
    if (!open || available || inTenant()) return
    const asking = new AbortController()
    // The call fails if the user is not root.
    listTenants(asking.signal).then(() => setAvailable(true), () => {})
    return () => asking.abort()
  }, [open, page])
  return available
}

/** Stage is the sign-in state: checking access, prompting for kvctl's code, prompting for a user, or open. */
type Stage = 'asking' | 'code' | 'name' | 'open'

export function App() {
  const place = usePlace()
  const [stage, setStage] = useState<Stage>('asking')
  const [error, setError] = useState<unknown>()
  const [again, setAgain] = useState(false)

  /** enter tries to open the console with the current credentials, without prompting the user. */
  const enter = async () => {
    setStage('asking')
    setError(undefined)
    try {
      // Any user may list members, and the call does not need quorum. kvctl may supply a user's credentials.
      recognise((await call<{ members?: Member[] }>('cluster/member/list', { linearizable: false })).members)
      setStage('open')
    } catch (failure) {
      // The onStopped callback has already switched to the sign-in form.
      if (wantsName(failure) || wantsCode(failure)) return
      // A member that rejects this call may still be able to report the cluster status.
      if (answered(failure) && !rejectsCertificate(failure)) setStage('open')
      else setError(failure)
    }
  }
  useEffect(() => {
    onStopped(wants => {
      setToken('')
      setStage(old => { setAgain(old === 'open'); return wants })
    })
    void enter()
    // Pressing "/" focuses the search field.
    const slash = (event: KeyboardEvent) => {
      if (event.key !== '/' || event.ctrlKey || event.metaKey || event.altKey || (event.target instanceof Element && event.target.closest('input, textarea, select, dialog'))) return
      const field = document.querySelector<HTMLInputElement>('input[type="search"]')
      if (field) event.preventDefault()
      field?.select()
    }
    addEventListener('keydown', slash)
    return () => removeEventListener('keydown', slash)
  }, [])

  const tenants = useTenants(stage === 'open', place.page)
  const pages = allPages.filter(one => tenants || one.show !== Tenants)
  const current = pages.find(one => one.path === place.page) ?? pages[0] as Page
  useEffect(() => {
    document.title = stage === 'open' ? [...clusterNames().slice(0, 1), current.name, ...clusterNames().slice(1), 'kvd'].join(' · ') : 'kvd console'
    // On a phone the menu may be wider than the screen.
    document.querySelector('nav a[aria-current="page"]')?.scrollIntoView({ block: 'nearest', inline: 'nearest' })
  }, [current, stage])

  if (error !== undefined && stage === 'asking') {
    return (
      <main class="door">
        <Notice tone="bad" title={explain(error)}>
          <p>The console needs a running member. If the cluster requires client certificates, open the console with <code>kvctl console</code>.</p>
          <button type="button" onClick={enter}>Try again</button>
        </Notice>
      </main>
    )
  }
  if (stage === 'asking') return <main class="door"><div class="waiting" role="status">Loading…</div></main>
  if (stage !== 'open') return <SignIn key={stage} wants={stage} again={again} done={enter} />
  const leave = () => {
    setToken('')
    setAgain(false)
    setStage('name')
  }
  return (
    <div class="frame">
      <a class="skip" href="#content" onClick={event => { event.preventDefault(); document.getElementById('content')?.focus() }}>Skip to content</a>
      <nav aria-label="Pages">
        <a class="brand" href="#/"><img src="icon.svg" alt="" width="24" height="24" />kvd{inTenant() && <Badge>tenant</Badge>}</a>
        <p class="identity">{clusterNames().map(name => <span key={name}>{name}</span>)}</p>
        <ul>
          {pages.map(one => (
            <li key={one.path}><a href={'#/' + one.path} aria-current={one === current ? 'page' : undefined}>{one.name}</a></li>
          ))}
        </ul>
        <div class="foot">
          <Theme />
          {whoami() && <button type="button" class="quiet" onClick={leave} title={'Signed in as ' + whoami()}>Sign out</button>}
        </div>
      </nav>
      <main id="content" tabIndex={-1}><current.show key={current.path} query={place.query} /></main>
    </div>
  )
}

function SignIn({ wants, again, done }: { wants: 'code' | 'name', again: boolean, done: () => void }) {
  const [name, setName] = useState('')
  const [secret, setSecret] = useState('')
  const [busy, setBusy] = useState(false)
  const [error, setError] = useState<unknown>()
  const byCode = wants === 'code'
  const enter = async (event: Event) => {
    event.preventDefault()
    setBusy(true)
    setError(undefined)
    try {
      if (byCode) {
        setCode(secret.trim())
        await call('cluster/member/list', { linearizable: false })
      } else {
        const { token } = await call<{ token: string }>('auth/authenticate', { name, password: secret })
        setToken(token, name)
      }
      done()
    } catch (failure) {
      setSecret('')
      setError(wantsCode(failure) ? new Error('Incorrect code.') : failure)
      setBusy(false)
    }
  }
  return (
    <main class="door">
      <form class="card" onSubmit={enter}>
        <h1><img src="icon.svg" alt="" width="28" height="28" />kvd</h1>
        {again && error === undefined && <Notice tone="plain" title={byCode ? 'kvctl console was restarted.' : 'Please sign in again.'} />}
        {byCode
          ? <p>Enter the code that <code>kvctl console</code> printed.</p>
          : (
            <Field label="User">
              <input name="user" value={name} onInput={event => setName(event.currentTarget.value)} autocomplete="username" autocapitalize="none" spellcheck={false} required autofocus />
            </Field>
            )}
        <Field label={byCode ? 'Code' : 'Password'}>
          <input name="secret" type="password" value={secret} onInput={event => setSecret(event.currentTarget.value)}
            autocomplete={byCode ? 'off' : 'current-password'} spellcheck={false} required autofocus={byCode} />
        </Field>
        {error !== undefined && <Notice tone="bad" title={explain(error)} />}
        <button type="submit" class="primary" disabled={busy}>{busy ? 'Signing in…' : 'Sign in'}</button>
        {!byCode && <p class="faint">To use a client certificate instead, pass it to <code>kvctl console</code>.</p>}
      </form>
    </main>
  )
}
