import { useCallback, useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks'
import { needsCredentials, uncertain } from './api.ts'
import { onResume } from './liveness.ts'

export interface Polled<T> {
  /** data is the latest successful response. */
  data: T | undefined
  /** before is the successful response that preceded data. */
  before: T | undefined
  /** error is the error of the latest poll. The next successful response clears it. */
  error: unknown
  /** at is the time when data was received. */
  at: Date | undefined
  refresh: () => void
}

const nothing = { data: undefined, before: undefined, error: undefined, at: undefined }

/** soonMillis is the delay before the second poll. It is short because rates are computed from two responses. */
const soonMillis = 1000

/**
 * After a slow response, the next poll is delayed by `patience` times the response time. longestMillis caps
 * this backoff, because a member that is down also makes responses slow.
 */
const patience = 25
const longestMillis = 10_000

/** pollTimeoutMillis limits each request of a periodic poll, so that old data never passes for current. */
const pollTimeoutMillis = 15_000

/**
 * usePoll calls `ask` immediately, and again some time after each response while the page is visible. If
 * everyMillis is 0, the data changes only on refresh, so a dialog can act on what it shows. When deps change,
 * it restarts and discards responses to earlier requests.
 */
export function usePoll<T>(ask: (signal: AbortSignal) => Promise<T>, everyMillis: number, deps: readonly unknown[] = []): Polled<T> {
  const [state, setState] = useState<Omit<Polled<T>, 'refresh'>>(nothing)
  const now = useRef<() => void>(() => {})
  useEffect(() => {
    let timer: number | undefined
    let asking: AbortController | undefined
    const ended = new AbortController()
    let failed = false
    let wait = everyMillis
    let first = true
    const later = () => {
      window.clearTimeout(timer)
      if (!ended.signal.aborted && everyMillis > 0 && !document.hidden) timer = window.setTimeout(look, wait)
    }
    const look = () => {
      const began = performance.now()
      window.clearTimeout(timer)
      asking?.abort()
      const mine = asking = new AbortController()
      const answered = () => {
        // Poll less often when responses are slow.
        wait = first ? Math.min(everyMillis, soonMillis) : Math.max(everyMillis, Math.min(longestMillis, patience * (performance.now() - began)))
        first = false
        later()
      }
      ask(everyMillis > 0 ? AbortSignal.any([mine.signal, AbortSignal.timeout(pollTimeoutMillis)]) : mine.signal).then(data => {
        if (mine.signal.aborted) return
        failed = false
        setState(old => ({ data, before: old.data, error: undefined, at: new Date() }))
        answered()
      }, (error: unknown) => {
        if (mine.signal.aborted) return
        failed = true
        setState(old => ({ ...old, error }))
        if (!needsCredentials(error)) answered()
      })
    }
    const catchUp = () => { if (!document.hidden && (everyMillis > 0 || failed)) look() }
    setState(old => old.data === undefined && old.error === undefined ? old : nothing)
    now.current = look
    look()
    document.addEventListener('visibilitychange', catchUp, { signal: ended.signal })
    onResume(catchUp, ended.signal)
    return () => {
      ended.abort()
      window.clearTimeout(timer)
      asking?.abort()
    }
  }, deps)
  const refresh = useCallback(() => now.current(), [])
  return { ...state, refresh }
}

export interface Attempt {
  busy: boolean
  /** error is the error of the last attempt. unsure is set once any attempt has ended without a known outcome. */
  error: unknown
  unsure: boolean
  /** run starts an attempt. A step that only reads sets `changes` to false. */
  run: (step: () => Promise<void>, changes?: boolean) => void
  clear: () => void
}

/** useAttempt tracks the user's attempts to make a change. */
export function useAttempt(): Attempt {
  const [state, setState] = useState({ busy: false, error: undefined as unknown, unsure: false })
  const run = (step: () => Promise<void>, changes = true) => {
    setState(old => ({ ...old, busy: true, error: undefined }))
    step().then(
      () => setState(old => ({ busy: false, error: undefined, unsure: old.unsure && !changes })),
      (error: unknown) => setState(old => ({ busy: false, error, unsure: old.unsure || (changes && uncertain(error)) })),
    )
  }
  return { ...state, run, clear: () => setState(old => ({ ...old, error: undefined })) }
}

/** useModal returns the attributes of a modal dialog that stays open for as long as it is rendered. Esc calls `dismiss`. */
export function useModal(dismiss: () => void) {
  const ref = useRef<HTMLDialogElement>(null)
  const show = () => { if (ref.current?.isConnected && !ref.current.open) ref.current.showModal() }
  useEffect(() => {
    const element = ref.current
    show()
    return () => element?.close()
  }, [])
  // Browsers close a dialog on a second Esc, even if the event is canceled.
  return { ref, onClose: show, onCancel: (event: Event) => { event.preventDefault(); dismiss() } }
}

const phone = matchMedia('(max-width: 760px)')

/** usePhone reports whether the viewport is as narrow as a phone's. */
export function usePhone(): boolean {
  const [is, setIs] = useState(phone.matches)
  useEffect(() => {
    const changed = () => setIs(phone.matches)
    phone.addEventListener('change', changed)
    return () => phone.removeEventListener('change', changed)
  }, [])
  return is
}

export interface Place { page: string, query: URLSearchParams }

function readPlace(): Place {
  const [page = '', query = ''] = location.hash.replace(/^#\/?/, '').split('?')
  return { page, query: new URLSearchParams(query) }
}

let mayLeave: { current: () => boolean } | undefined

/**
 * useLeaving calls `ask` before the address changes the page, for example through Back or a bookmark. If `ask` returns
 * false, the page stays as it is, and its address is restored.
 */
export function useLeaving(ask: () => boolean): void {
  const latest = useRef(ask)
  latest.current = ask
  // A layout effect ends with its component, before any navigation that the component has started.
  useLayoutEffect(() => {
    mayLeave = latest
    return () => { if (mayLeave === latest) mayLeave = undefined }
  }, [])
}

/** usePlace returns the current page and query from the URL hash. */
export function usePlace(): Place {
  const [place, setPlace] = useState(readPlace)
  useEffect(() => {
    let shown = location.href
    const moved = () => {
      if (location.href !== shown && mayLeave?.current() === false) return history.pushState(null, '', shown)
      shown = location.href
      setPlace(readPlace())
    }
    addEventListener('hashchange', moved)
    return () => removeEventListener('hashchange', moved)
  }, [])
  return place
}

/** href returns the link to a page. Empty query parameters are omitted. */
export function href(page: string, query: Record<string, string | undefined> = {}): string {
  const params = new URLSearchParams()
  for (const [name, value] of Object.entries(query)) if (value) params.set(name, value)
  const text = params.toString()
  return '#/' + page + (text ? '?' + text : '')
}

/** go navigates to a link. With `replace`, it does not add a browser history entry. */
export function go(to: string, replace = false): void {
  if (replace) {
    history.replaceState(null, '', to)
    dispatchEvent(new HashChangeEvent('hashchange'))
  } else {
    location.hash = to
  }
}
