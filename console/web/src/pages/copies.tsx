import { printable } from '../bytes.ts'
import { count, many, size, span } from '../format.ts'
import { href } from '../hooks.ts'
import { memberName } from '../names.tsx'
import { Badge, Meter } from '../parts.tsx'
import type { MemberStatus, ReplicaCopy } from '../types.ts'

const maxRows = 20
const placementShard = '1'

/** Copies lists the unfinished replica copies. It shows nothing if there are none. */
export function Copies({ members }: { members: readonly MemberStatus[] }) {
  const all = members.flatMap(to => (to.report?.copies ?? []).map(copy => ({ to, copy })))
  if (all.length === 0) return null
  return (
    <section class="panel">
      <h2>Replica copies</h2>
      <div class="scroll">
        <table>
          <thead><tr><th>Data</th><th class="roomy">From</th><th>To</th><th>Progress</th><th class="number">Rate</th><th class="number">Time left</th><th class="number">Attempts</th><th>State</th></tr></thead>
          <tbody>{all.slice(0, maxRows).map(({ to, copy }) => <Row key={`${to.member_id}/${copy.tenant}/${copy.shard}`} to={to} copy={copy} />)}</tbody>
        </table>
      </div>
      {all.length > maxRows && <p class="faint">and {many(all.length - maxRows, 'more copy', 'more copies')}</p>}
    </section>
  )
}

function Row({ to, copy }: { to: MemberStatus, copy: ReplicaCopy }) {
  const done = Number(copy.done_bytes ?? 0), total = Number(copy.total_bytes ?? 0)
  const progress = total > 0 ? `${size(done)} of ${size(total)}` : size(done)
  return (
    <tr>
      <td>{copy.shard === placementShard ? 'Cluster state' : `Shard ${copy.shard}`}{copy.tenant && ` of tenant ${printable(copy.tenant)}`}</td>
      <td class="roomy">{printable(copy.sender ?? '?')}</td>
      <td><a href={href('members', { id: to.member_id })}>{memberName(to.name, to.member_id)}</a></td>
      <td><span class="room">{total > 0 && <Meter part={done / total} tone="plain" label={progress} />}{progress}</span></td>
      <td class="number">{size(copy.bytes_per_second)}/s</td>
      <td class="number">{copy.left_seconds && !copy.stalled ? span(copy.left_seconds) : '?'}</td>
      <td class="number">{count(copy.attempts)}</td>
      <td class="reason">
        {copy.stalled ? <Badge tone="bad">stalled for {span(copy.idle_seconds)}</Badge> : copy.waiting ? <Badge tone="warn">waiting</Badge> : <Badge tone="good">copying</Badge>}
        {copy.waiting && ` ${printable(copy.waiting)}`}
      </td>
    </tr>
  )
}
