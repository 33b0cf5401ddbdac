import { printable } from '../bytes.ts'
import { count, moment, span } from '../format.ts'
import { Command } from '../parts.tsx'
import type { StandbyGap, StandbyReport } from '../types.ts'

const shownGaps = 5

function at(ms: string | undefined): string {
  return moment(new Date(Number(ms)))
}

function describe(gap: StandbyGap): string {
  const lost = gap.last_lost ? ` The source compacted revisions ${count(gap.first_lost)} to ${count(gap.last_lost)} before they arrived.` : ''
  return `Gap from ${at(gap.from_ms)} to ${gap.until_ms ? at(gap.until_ms) : 'now'}.${lost}`
}

/** Standby names a standby's source. If the members follow it, it also shows the lag, the restorable window and the latest gaps. */
export function Standby({ source, report }: { source: string, report: StandbyReport | undefined }) {
  const lag = Number(report?.lag_ms ?? 0)
  return (
    <div class="standby">
      <p>The cluster is a standby of {printable(source)} and rejects writes until the cutover.</p>
      {report && (
        <p>
          Its lag is {lag < 0 ? 'unknown' : `at most ${span(Math.floor(lag / 1000) + 1)}`}.{' '}
          {report.restorable_from_ms ? `Its history begins at ${at(report.restorable_from_ms)}.` : 'It has no history yet.'}
        </p>
      )}
      {report?.gaps?.filter(gap => gap.from_ms).slice(-shownGaps).map(gap => <p key={gap.from_ms}>{describe(gap)}</p>)}
      <Command text={report ? 'kvctl standby status' : 'kvctl migrate status'} />
    </div>
  )
}
