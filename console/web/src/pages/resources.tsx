// Charts of each member's CPU, memory, store size and disk sync time.
import { useEffect, useState } from 'preact/hooks'
import { brief, percent, size, span } from '../format.ts'
import { memberName } from '../names.tsx'
import { addSample, duration, line, peak, type Resource, type Sample } from '../resources.ts'
import type { MemberStatus } from '../types.ts'

const charts: { resource: Resource, title: string, format: (value: number) => string, minTop: number }[] = [
  { resource: 'cpu', title: 'CPU', format: percent, minTop: 0.1 },
  { resource: 'memory', title: 'Memory', format: size, minTop: 0 },
  { resource: 'store', title: 'Store size', format: size, minTop: 0 },
  { resource: 'sync', title: 'Sync time', format: brief, minTop: 10_000 },
]

/** Resources takes a sample whenever `at` changes. The charts of a column share one scale. */
export function Resources({ members, before, at }: { members: readonly MemberStatus[], before: readonly MemberStatus[] | undefined, at: Date }) {
  const [samples, setSamples] = useState<Sample[]>([])
  useEffect(() => setSamples(old => addSample(old, at.getTime(), before, members)), [at])
  const columns = charts.map(chart => ({ ...chart, top: Math.max(chart.minTop, peak(samples, chart.resource)) }))
  return (
    <section class="panel resources">
      <h2>Resources over time</h2>
      <p class="faint">The last {span(duration(samples) / 1000)}, recorded while this page is open.</p>
      <table>
        <thead><tr><th>Member</th>{columns.map(({ title, format, top }) => <th key={title}>{title} (0 to {format(top)})</th>)}</tr></thead>
        <tbody>
          {members.map(({ member_id: member, name, report }) => (
            <tr key={member}>
              <td class="clip">{memberName(name, member)}</td>
              {columns.map(({ resource, title, format, top }) => {
                const latest = samples.at(-1)?.members.get(member)?.[resource]
                return (
                  <td key={resource}>
                    <div class="plot">
                      <svg viewBox="0 0 100 100" preserveAspectRatio="none" role="img" aria-label={`${title} of ${memberName(name, member)}`}>
                        <path d={line(samples, member, resource, top)} />
                      </svg>
                      <span>{latest !== undefined ? format(latest) : resource === 'sync' && report?.work?.syncs ? 'no syncs' : '?'}</span>
                    </div>
                  </td>
                )
              })}
            </tr>
          ))}
        </tbody>
      </table>
    </section>
  )
}
