import { printable } from '../bytes.ts'
import { count } from '../format.ts'
import { nameIn } from '../names.tsx'
import { Badge, Command } from '../parts.tsx'
import type { MemberStatus, Status } from '../types.ts'

/** zoneOf returns the name of a member's zone, if it has one. */
export function zoneOf(status: Status, member: MemberStatus): string | undefined {
  const name = status.zones?.each?.find(zone => zone.member_ids?.includes(member.member_id))?.name
  return name && printable(name)
}

/** Zones shows what the loss of each zone would stop, as kvctl status does. */
export function Zones({ status }: { status: Status }) {
  if (!status.zones) return null
  const { each = [], advice, command } = status.zones
  const members = [...status.members ?? [], ...status.removals ?? []]
  return (
    <section class="panel">
      <h2>Zones</h2>
      <div class="scroll">
        <table>
          <thead><tr><th>Zone</th><th>Members</th><th>Its loss would stop</th></tr></thead>
          <tbody>
            {each.map(zone => (
              <tr key={zone.name}>
                <td>{printable(zone.name ?? '')}</td>
                <td>{(zone.member_ids ?? []).map(id => nameIn(members, id)).sort().join(', ')}</td>
                <td>
                  {zone.stops_cluster
                    ? <Badge tone="warn">the whole cluster</Badge>
                    : zone.stops_shards ? <Badge tone="warn">{count(zone.stops_shards)} of {count(status.shards?.total)} shards</Badge> : 'nothing'}
                </td>
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      {advice && <p>Next: {printable(advice)}{command ? ':' : '.'}</p>}
      {command && <Command text={printable(command)} />}
    </section>
  )
}
