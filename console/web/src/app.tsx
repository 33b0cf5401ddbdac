// The application shell: sign-in and navigation.
import type { ComponentType } from 'preact'
import { useEffect, useRef, useState } from 'preact/hooks'
import { byKvctl, call, explain, forbidden, needsCredentials, onStopped, rejectsCertificate, setToken, unanswered, whoami } from './api.ts'
import { go, href, usePlace } from './hooks.ts'
import { clusterNames } from './identity.ts'
import { resume, useSilence, watchMember } from './liveness.ts'
import { Badge, Notice, Silence } from './parts.tsx'
import { SignIn, SignInAgain, signInTimeoutMillis } from './signin.tsx'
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

/**
 * useTenants reports whether the user can list tenants. After an error, it checks again on every page change. While the
 * console stays open, only a denial removes the page, so that a sign-in does not close its dialogs.
 */
function useTenants(open: boolean, page: string): boolean {
  const [permitted, setPermitted] = useState<string>()
  const user = whoami()
  useEffect(() => {
    if (!open) setPermitted(undefined)
    if (!open || permitted === user || inTenant()) return
    const asking = new AbortController()
    // The call fails if the user is not root.
    listTenants(asking.signal).then(() => setPermitted(user), (error: unknown) => { if (forbidden(error)) setPermitted(undefined) })
    return () => asking.abort()
  }, [open, user, page])
  return permitted !== undefined
}

/** withoutRoot lists the pages that do not require the root role. */
const withoutRoot = ['keys', 'space', 'users']

/** useLanding takes a user without the root role to the Keys page, if the console opens on a page that requires the role. */
function useLanding(open: boolean, page: string): void {
  useEffect(() => {
    if (!open || withoutRoot.includes(page) || !(whoami() || byKvctl())) return
    const asking = new AbortController()
    addEventListener('hashchange', () => asking.abort(), { signal: asking.signal })
    call('shardadmin/status', {}, asking.signal).catch((error: unknown) => { if (forbidden(error)) go(href('keys'), true) })
    return () => asking.abort()
  }, [open, whoami()])
}

/** Stage is the sign-in state: checking access, prompting for kvctl's code, prompting for a user, or open. */
type Stage = 'asking' | 'code' | 'name' | 'open'

export function App() {
  const place = usePlace()
  const [stage, setStage] = useState<Stage>('asking')
  const [error, setError] = useState<unknown>()
  // Once the console has been open, its page stays mounted until the user signs out or another user signs in.
  const [opened, setOpened] = useState(false)
  const [visit, setVisit] = useState(0)
  const user = useRef('')
  const silent = useSilence() !== undefined

  /** enter tries to open the console with the current credentials, without prompting the user. */
  const enter = async () => {
    setStage('asking')
    setError(undefined)
    if (user.current && whoami() && user.current !== whoami()) setOpened(false)
    user.current = whoami()
    try {
      // Any user may list members, and the call does not need quorum. kvctl may supply a user's credentials.
      recognise((await call<{ members?: Member[] }>('cluster/member/list', { linearizable: false }, AbortSignal.timeout(signInTimeoutMillis))).members)
    } catch (failure) {
      // The onStopped callback has already switched to the sign-in form.
      if (needsCredentials(failure)) return
      // A member that rejects this call may still be able to report the cluster status.
      if (!opened && (unanswered(failure) || rejectsCertificate(failure))) return setError(failure)
    }
    setStage('open')
    setOpened(true)
    resume()
  }
  useEffect(() => {
    if (stage !== 'open') return
    const watching = new AbortController()
    void watchMember(watching.signal)
    return () => watching.abort()
  }, [stage])
  useEffect(() => {
    onStopped(wants => {
      setToken('', whoami())
      setStage(wants)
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

  useLanding(opened, place.page)
  const tenants = useTenants(opened, place.page)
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
  const wants = stage === 'code' || stage === 'name' ? stage : undefined
  if (!opened) return wants ? <SignIn key={wants} wants={wants} done={enter} /> : <main class="door"><div class="waiting" role="status">Loading…</div></main>
  const leave = () => {
    setToken('')
    setOpened(false)
    setStage('name')
  }
  /** A link to the current address causes no navigation, so revisit loads the page again. */
  const revisit = (event: Event) => {
    if (event.target instanceof Element && event.target.closest<HTMLAnchorElement>('nav a')?.href === location.href) setVisit(visit + 1)
  }
  return (
    <div class="frame" onClick={revisit}>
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
      <main id="content" tabIndex={-1} class={silent ? 'stale' : ''}>
        <Silence />
        <current.show key={`${current.path} ${visit}`} query={place.query} />
      </main>
      {wants && <SignInAgain key={wants} wants={wants} done={enter} />}
    </div>
  )
}
