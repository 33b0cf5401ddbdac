import { useCallback, useEffect, useRef, useState } from 'preact/hooks'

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

/**
 * usePoll calls `ask` immediately, and again some time after each response while the page is visible. If
 * everyMillis is 0, it sets no timer. When deps change, it restarts and discards responses to earlier
 * requests.
 */
export function usePoll<T>(ask: (signal: AbortSignal) => Promise<T>, everyMillis: number, deps: readonly unknown[] = []): Polled<T> {
  const [state, setState] = useState<Omit<Polled<T>, 'refresh'>>(nothing)
  const now = useRef<() => void>(() => {})
  useEffect(() => {
    let timer: number | undefined
    let asking: AbortController | undefined
    let ended = false
    let wait = everyMillis
    let first = true
    const later = () => {
      window.clearTimeout(timer)
      if (!ended && everyMillis > 0 && !document.hidden) timer = window.setTimeout(look, wait)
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
      ask(mine.signal).then(
        data => { if (!mine.signal.aborted) { setState(old => ({ data, before: old.data, error: undefined, at: new Date() })); answered() } },
        (error: unknown) => { if (!mine.signal.aborted) { setState(old => ({ ...old, error })); answered() } },
      )
    }
    const seen = () => { if (!document.hidden) look() }
    setState(old => old.data === undefined && old.error === undefined ? old : nothing)
    now.current = look
    look()
    document.addEventListener('visibilitychange', seen)
    return () => {
      ended = true
      window.clearTimeout(timer)
      asking?.abort()
      document.removeEventListener('visibilitychange', seen)
    }
  }, deps)
  const refresh = useCallback(() => now.current(), [])
  return { ...state, refresh }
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

/** usePlace returns the current page and query from the URL hash. */
export function usePlace(): Place {
  const [place, setPlace] = useState(readPlace)
  useEffect(() => {
    const moved = () => setPlace(readPlace())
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
