// Detects that the member has stopped responding. A frozen member keeps its connections open, so only a
// missing response shows that.
import { useEffect, useState } from 'preact/hooks'
import { abandonRequests, call, lastResponse, needsCredentials, unanswered } from './api.ts'

const pingEveryMillis = 2000

/** pingTimeoutMillis exceeds the 4 seconds for which slow status requests can occupy all of the browser's connections. */
const pingTimeoutMillis = 5000

/** After this many unanswered pings in a row, all pending requests fail. Until then, a slow operation may still finish. */
const abandonAfter = 2

const changes = new EventTarget()
let silentSince: Date | undefined

/** resume tells the polls that requests can succeed again. */
export function resume(): void {
  changes.dispatchEvent(new Event('resume'))
}

export function onResume(then: () => void, signal: AbortSignal): void {
  changes.addEventListener('resume', then, { signal })
}

function setSilence(since: Date | undefined): void {
  if (Boolean(since) === Boolean(silentSince)) return
  silentSince = since
  changes.dispatchEvent(new Event('silence'))
  if (!since) resume()
}

/** useSilence returns the time of the member's last response if it has stopped responding. */
export function useSilence(): Date | undefined {
  const [since, setSince] = useState(silentSince)
  useEffect(() => {
    const changed = () => setSince(silentSince)
    changed()
    changes.addEventListener('silence', changed)
    return () => changes.removeEventListener('silence', changed)
  }, [])
  return since
}

/** watchMember pings the member while the page is visible, until the signal is aborted or the user must sign in. */
export async function watchMember(signal: AbortSignal): Promise<void> {
  signal.addEventListener('abort', () => setSilence(undefined))
  for (let missed = 0; ;) {
    await new Promise(resolve => setTimeout(resolve, pingEveryMillis))
    if (signal.aborted) return
    if (document.hidden) continue
    const before = lastResponse()
    // A serializable member list needs neither quorum nor a role.
    const failure = await call('cluster/member/list', { linearizable: false }, AbortSignal.timeout(pingTimeoutMillis)).then(() => undefined, (error: unknown) => error)
    if (signal.aborted || needsCredentials(failure)) return
    missed = unanswered(failure) && lastResponse() === before ? missed + 1 : 0
    setSilence(missed > 0 ? before : undefined)
    if (missed >= abandonAfter) abandonRequests()
  }
}
