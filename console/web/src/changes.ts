// Finds the recent changes under a prefix. An undo plan names the keys that differ from an earlier
// revision, and each key's history adds the time and the writer.
import { fromBase64, toBase64, type Bytes } from './bytes.ts'
import { planUndo, reach, revisionAt, timeOf, versions, type UndoPlan, type Version } from './past.ts'

/** A plan reads every key with the prefix, so all plans together get timeoutSeconds. */
const timeoutSeconds = 10

/** No further plan is requested once the sample has enoughKeys. */
const enoughKeys = 40

export interface RecentChanges {
  /** since is later than requested if the history is shorter, and undefined if it has no times. */
  since: Date | undefined
  /** plan holds the net change since then. */
  plan: UndoPlan
  /** latest holds the last change of each key in the sample, newest first. */
  latest: Version[]
}

export async function recentChanges(prefix: Bytes, seconds: number, signal: AbortSignal): Promise<RecentChanges> {
  const { oldest, timed } = await reach(signal)
  const wanted = new Date(Date.now() - 1000 * seconds), earliest = timeOf(timed)
  const covered = earliest !== undefined && earliest < wanted
  const to = covered ? await revisionAt(wanted) : (timed ?? oldest)?.revision ?? '1'
  const timeout = AbortSignal.timeout(1000 * timeoutSeconds)
  const compareWith = (revision: string) => planUndo({ prefix: toBase64(prefix), to: revision, without_lease: true, with_leased: true }, AbortSignal.any([signal, timeout]))
  const plan = await compareWith(to).catch((error: unknown) => {
    throw timeout.aborted ? new Error(`Comparing the keys took more than ${timeoutSeconds} seconds. Choose a longer prefix.`) : error
  })
  const sample = new Set(plan.examples?.map(one => one.key))
  // Later revisions add the newest changes, and deleted keys that did not yet exist at `to`.
  const newest = BigInt(plan.until ?? to)
  try {
    for (let distance = 1n; newest - distance > BigInt(to) && sample.size < enoughKeys; distance *= 2n) {
      for (const one of (await compareWith(String(newest - distance))).examples ?? []) sample.add(one.key)
    }
  } catch (error) {
    if (!timeout.aborted) throw error
  }
  const pages = await Promise.all([...sample].map(key => versions(fromBase64(key), '0', signal, { limit: 1, values: false })))
  const latest = pages.flatMap(page => page.found).sort((a, b) => Number(BigInt(b.modified) - BigInt(a.modified)))
  return { since: covered ? wanted : earliest, plan, latest }
}
