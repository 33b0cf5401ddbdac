// Samples the members' resource use. Members report only current values, so the browser keeps the series.
import { load } from './load.ts'
import type { MemberStatus, Work } from './types.ts'

export type Resource = 'cpu' | 'memory' | 'store' | 'sync'

/** Sample holds the values of each member that responded, by member ID. */
export interface Sample { millis: number, members: Map<string, Record<Resource, number | undefined>> }

const windowMillis = 30 * 60_000

/** A line is interrupted between samples that are further apart, for example in a hidden tab. */
const maxGapMillis = 30_000

/** addSample appends a sample and drops the samples that have left the window. */
export function addSample(samples: readonly Sample[], millis: number, before: readonly MemberStatus[] | undefined, now: readonly MemberStatus[]): Sample[] {
  const members: Sample['members'] = new Map()
  for (const member of now) {
    const { report } = member
    if (!report) continue
    members.set(member.member_id, {
      cpu: load(before, [member])?.cpu, memory: report.work && Number(report.work.memory_bytes ?? 0), store: Number(report.store_bytes ?? 0),
      sync: meanSync(before?.find(old => old.member_id === member.member_id)?.report?.work, report.work),
    })
  }
  return [...samples.filter(one => one.millis < millis && one.millis >= millis - windowMillis), { millis, members }]
}

/** meanSync returns the mean duration in microseconds of the syncs since the previous report, or else since the member started. */
function meanSync(before: Work | undefined, now: Work | undefined): number | undefined {
  const syncs = Number(now?.syncs ?? 0) - Number(before?.syncs ?? 0), micros = Number(now?.sync_micros ?? 0) - Number(before?.sync_micros ?? 0)
  return syncs > 0 && micros >= 0 ? micros / syncs : undefined
}

/** duration returns the time from the first sample to the last, in milliseconds. */
export function duration(samples: readonly Sample[]): number {
  return (samples.at(-1)?.millis ?? 0) - (samples[0]?.millis ?? 0)
}

/** peak returns the highest value of any member. */
export function peak(samples: readonly Sample[], resource: Resource): number {
  return Math.max(0, ...samples.map(one => Math.max(...Array.from(one.members.values(), values => values[resource] ?? 0))))
}

/** line returns one member's SVG path in a box of 100 by 100 units. Missing values leave gaps. */
export function line(samples: readonly Sample[], member: string, resource: Resource, top: number): string {
  const end = samples.at(-1)?.millis ?? 0
  return samples.map(({ millis, members }, i) => {
    const value = members.get(member)?.[resource]
    if (value === undefined) return ''
    const point = `${(100 - 100 * (end - millis) / (duration(samples) || 1)).toFixed(1)} ${(100 - 100 * value / (top || 1)).toFixed(1)}`
    const previous = samples[i - 1]
    const connected = previous?.members.get(member)?.[resource] !== undefined && millis - previous.millis <= maxGapMillis
    return connected ? `L${point}` : `M${point}h0` // h0 makes an isolated point visible
  }).join('')
}
