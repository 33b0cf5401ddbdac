// Computes the members' load from the difference between two status reports.
import type { MemberStatus, Work } from './types.ts'

export interface Load {
  /** requests and failed are rates per second. */
  requests: number
  failed: number
  /** median and slow are the p50 and p99 request latencies, in microseconds. */
  median: number | undefined
  slow: number | undefined
  /** cpu is the fraction of its CPUs that a member used, averaged over the members. */
  cpu: number
}

interface Difference { seconds: number, requests: number, failed: number, cpuSeconds: number, cpus: number, durations: [limit: number, requests: number][] }

/** difference returns undefined if a report is missing or the member restarted between the reports. */
function difference(before: Work | undefined, now: Work | undefined): Difference | undefined {
  const seconds = (Number(now?.at_micros ?? 0) - Number(before?.at_micros ?? 0)) / 1e6
  if (!before || !now || seconds <= 0) return undefined
  // A counter that has decreased also reveals a restart.
  if (Number(now.requests ?? 0) < Number(before.requests ?? 0) || Number(now.cpu_micros ?? 0) < Number(before.cpu_micros ?? 0)) return undefined
  const than = new Map((before.durations ?? []).map(one => [one.micros ?? '0', Number(one.requests ?? 0)]))
  return {
    seconds,
    requests: Number(now.requests ?? 0) - Number(before.requests ?? 0),
    failed: Number(now.failed ?? 0) - Number(before.failed ?? 0),
    cpuSeconds: (Number(now.cpu_micros ?? 0) - Number(before.cpu_micros ?? 0)) / 1e6,
    cpus: now.cpus ?? 1,
    durations: (now.durations ?? []).map(one => [Number(one.micros ?? 0) || Infinity, Number(one.requests ?? 0) - (than.get(one.micros ?? '0') ?? 0)]),
  }
}

/** quantile estimates a latency quantile from a cumulative histogram, interpolating linearly within the bucket. */
function quantile(durations: readonly [number, number][], share: number): number | undefined {
  const all = durations.at(-1)?.[1] ?? 0
  if (all <= 0) return undefined
  const wanted = share * all
  let lower = 0, below = 0
  for (const [limit, requests] of durations) {
    if (requests >= wanted) return limit === Infinity ? lower : lower + (limit - lower) * (wanted - below) / Math.max(1, requests - below)
    lower = limit
    below = requests
  }
  return lower
}

/** load aggregates the load of all members, skipping members that are missing from either report. */
export function load(before: readonly MemberStatus[] | undefined, now: readonly MemberStatus[] | undefined): Load | undefined {
  const old = new Map((before ?? []).map(one => [one.member_id, one.report?.work]))
  const all = (now ?? []).map(one => difference(old.get(one.member_id), one.report?.work)).filter(one => one !== undefined)
  if (all.length === 0) return undefined
  const durations = new Map<number, number>()
  const total: Load = { requests: 0, failed: 0, median: undefined, slow: undefined, cpu: 0 }
  for (const one of all) {
    total.requests += one.requests / one.seconds
    total.failed += one.failed / one.seconds
    total.cpu += one.cpuSeconds / one.seconds / one.cpus / all.length
    for (const [limit, requests] of one.durations) durations.set(limit, (durations.get(limit) ?? 0) + requests)
  }
  const sorted = [...durations].sort(([a], [b]) => a - b)
  return { ...total, median: quantile(sorted, 0.5), slow: quantile(sorted, 0.99) }
}
