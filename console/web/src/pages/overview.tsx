import { call } from '../api.ts'
import { fromBase64, printable, show } from '../bytes.ts'
import { brief, count, limitSize, many, rate, shortVersion, size, span } from '../format.ts'
import { href, usePoll } from '../hooks.ts'
import { load, type Load } from '../load.ts'
import { allMembers, beingRemoved, bound, mayStop, memberName, nameIn } from '../names.tsx'
import { Answered, Badge, Command, Empty, Heading, Meter, Ranking, type Ranked, type Tone } from '../parts.tsx'
import { inTenant } from '../tenancy.ts'
import { Copies } from './copies.tsx'
import { RecentEvents } from './events.tsx'
import { OperationItems, useOperations } from './operations.tsx'
import { Pace } from './pace.tsx'
import { Standby } from './standby.tsx'
import { Zones } from './zones.tsx'
import type { Disk, MemberStatus, Problem, Status } from '../types.ts'

const busiest = 8

/** designedFailures is the most failures that a cluster is designed to survive. With that many, the operator has nothing to do. */
const designedFailures = 2

function leastTolerance({ failures = 0, tenant_failures: tenants = failures }: NonNullable<Status['fault_tolerance']>): number {
  return Math.min(failures, tenants)
}

export function Overview() {
  const polled = usePoll(signal => call<Status>('shardadmin/status', { busiest }, signal), 5000)
  return (
    <>
      <Heading title="Overview" polled={polled} />
      <Answered polled={polled}>{(status, stale) => <Condition status={status} stale={stale} work={load(allMembers(polled.before), allMembers(status))} />}</Answered>
    </>
  )
}

function Condition({ status, stale, work }: { status: Status, stale: boolean, work: Load | undefined }) {
  const problems = status.problems ?? []
  const shards = status.shards ?? {}
  const members = allMembers(status)
  const staying = status.members ?? []
  const up = staying.filter(member => member.up).length
  const tolerance = status.fault_tolerance
  return (
    <>
      {problems.length === 0
        ? stale ? <p><b>The cluster’s current health is unknown.</b></p> : <p class="well"><span class="mark" aria-hidden="true">✓</span>The cluster is healthy.</p>
        : (
          <section class="problems" aria-label="Problems">
            <h2>{problems.length === 1 ? '1 problem' : `${problems.length} problems`}</h2>
            {problems.map((problem, i) => <Trouble key={i} problem={problem} />)}
          </section>
          )}
      {status.warnings?.map((warning, i) => (
        <article key={i} class="notice warn">
          <strong>{printable(warning.what ?? '')}</strong>
          <div class="more"><p>{sentence(printable(warning.advice ?? ''), '.')}</p></div>
        </article>
      ))}
      {tolerance?.advice && leastTolerance(tolerance) < designedFailures && (
        <article class={tolerance.command ? 'notice warn' : 'notice'}>
          <strong>etcd with as many members survives {many(tolerance.etcd_failures ?? 0, 'member failure')}</strong>
          <div class="more">
            <p>{sentence(printable(tolerance.advice), tolerance.command ? ':' : '.')}</p>
            {tolerance.command && <Command text={printable(tolerance.command)} />}
          </div>
        </article>
      )}
      {status.standby_for && <Standby source={status.standby_for} report={status.standby} />}
      <dl class="tiles">
        <Tile name="Members up" tone={up < staying.length ? 'bad' : 'plain'} value={`${up} of ${staying.length}`} note={resilience(status)} />
        <Tile name="Leader" tone={status.leader_member_id ? 'plain' : 'bad'} value={status.leader_member_id ? nameIn([...members, ...status.removals ?? []], status.leader_member_id) : 'none'}
          note={`level ${status.level ?? 0}` + (status.held_back ? ', held back' : '')} title={status.held_back} />
        <Tile name="Shards" tone={(shards.lost || shards.blocked) ? 'bad' : (shards.electing || shards.under_replicated) ? 'warn' : 'plain'}
          value={shards.serving === shards.total ? count(shards.total) : `${count(shards.serving)} of ${count(shards.total)}`} note={(shards.serving === shards.total ? 'all serving' : 'serving') + troubles(shards)} />
        <Tile name="Requests" value={work ? `${rate(work.requests)}/s` : '…'} note={work ? pace(work) : 'measuring'} title="Key-value reads and writes from clients" />
        {inTenant() ? <Size members={members} /> : status.capacity ? <Capacity status={status} /> : <Room members={members} />}
      </dl>
      <Copies members={members} />
      <Pace />
      <section class="panel">
        <h2>Members</h2>
        <div class="scroll">
          <table>
            <thead><tr><th>Name</th><th>State</th><th class="roomy">Version</th><th class="number">Owns</th><th class="number roomy">Replicas</th><th class="number roomy">Store</th>{!inTenant() && <><th>Disk</th><th class="roomy">Safe to stop</th></>}</tr></thead>
            <tbody>{members.map(member => <Row key={member.member_id} member={member} status={status} />)}</tbody>
          </table>
        </div>
      </section>
      <Zones status={status} />
      <RecentEvents />
      <section class="panel">
        <h2>Automatic operations</h2>
        <Doings status={status} />
        <p><a href={href('events', { show: 'scheduler' })}>Show finished operations</a></p>
      </section>
      <div class="columns">
        <Busiest title="Busiest shards" rows={(status.busiest_shards ?? []).map(one => ({
          traffic: one.traffic, to: href('shards', { id: one.shard }), name: `${one.shard}: ${bound(one.start, one.start_internal, 'start')} – ${bound(one.end, one.end_internal, 'end')}`,
        }))} />
        <Busiest title="Busiest prefixes" rows={(status.busiest_prefixes ?? []).map(one => ({ traffic: one.traffic, to: href('keys', { in: show(fromBase64(one.prefix)) }), name: show(fromBase64(one.prefix)) }))} />
        <Busiest title="Busiest clients" rows={(status.busiest_clients ?? []).map(one => ({ traffic: one.traffic, name: printable(one.address ?? '') }))} />
      </div>
    </>
  )
}

function resilience({ voters = 0, voters_up: votersUp = 0, fault_tolerance: tolerance = {} }: Status): string {
  const tolerate = (failures = 0) => failures ? `can tolerate ${many(failures, 'member failure')}` : 'cannot tolerate a member failure'
  const sentences = []
  if (votersUp < voters) sentences.push(`Voting members up: ${votersUp} of ${voters}.`)
  sentences.push(`The cluster ${tolerate(tolerance.failures)}.`)
  if (tolerance.tenant_failures !== undefined && tolerance.tenant_failures !== (tolerance.failures ?? 0)) sentences.push(`Tenants ${tolerate(tolerance.tenant_failures)}.`)
  return sentences.join(' ')
}

function troubles(shards: NonNullable<Status['shards']>): string {
  const parts = []
  if (shards.lost) parts.push(`${count(shards.lost)} without quorum`)
  if (shards.electing) parts.push(`${count(shards.electing)} without an owner`)
  if (shards.blocked) parts.push(`${count(shards.blocked)} blocked by a transaction`)
  if (shards.under_replicated) parts.push(`${count(shards.under_replicated)} under-replicated`)
  if (shards.changing) parts.push(`${count(shards.changing)} changing`)
  return parts.length ? '; ' + parts.join(', ') : ''
}

function pace(work: Load): string {
  if (work.median === undefined || work.slow === undefined) return 'no recent requests'
  return `p50 ${brief(work.median)}, p99 ${brief(work.slow)}${work.failed ? `; ${rate(work.failed)}/s failed` : ''}`
}

function Tile({ name, value, note, tone = 'plain', title }: { name: string, value: string, note: string, tone?: Tone, title?: string | undefined }) {
  return <div class={'tile ' + tone} title={title}><dt>{name}</dt><dd><b>{value}</b><small>{note}</small></dd></div>
}

/** tightest returns the disk with the smallest fraction of free space. */
export function tightest(disks: readonly Disk[] | undefined): Disk | undefined {
  const share = (disk: Disk) => Number(disk.free ?? 0) / Math.max(1, Number(disk.total ?? 0))
  return (disks ?? []).filter(disk => Number(disk.total) > 0).sort((a, b) => share(a) - share(b))[0]
}

function Room({ members }: { members: readonly MemberStatus[] }) {
  const disk = tightest(members.flatMap(member => member.report?.disks ?? []))
  if (!disk) return <Tile name="Free disk space" value="?" note="no data" />
  const close = Number(disk.free ?? 0) < 2 * Number(disk.reserve ?? 0)
  return <Tile name="Free disk space" tone={close ? 'warn' : 'plain'} value={size(disk.free)} note="on the fullest disk" />
}

function Capacity({ status }: { status: Status }) {
  const low = status.warnings?.some(warning => warning.kind === 'CAPACITY_LOW')
  return <Tile name="Free capacity" tone={low ? 'warn' : 'plain'} value={size(status.capacity?.free_bytes ?? 0)} note={`${size(status.capacity?.stored_bytes ?? 0)} stored`}
    title="How much more data the cluster can hold, after compression and counting one replica" />
}

/** Size shows a tenant's size and quota. It replaces the disk tile, because tenants get no disk information. */
function Size({ members }: { members: readonly MemberStatus[] }) {
  const reports = members.flatMap(member => member.report ?? [])
  if (reports.length === 0) return <Tile name="Size" value="?" note="no data" />
  const used = Math.max(...reports.map(one => Number(one.store_bytes ?? 0)))
  const quota = Math.max(...reports.map(one => Number(one.quota_bytes ?? 0)))
  if (quota <= 0) return <Tile name="Size" value={size(used)} note="no quota" />
  return <Tile name="Size" tone={used >= quota ? 'bad' : used > 0.85 * quota ? 'warn' : 'plain'} value={size(used)} note={`quota: ${limitSize(quota)}`} />
}

/** Trouble shows a problem and the advice for it. `here` is the page that it is shown on. */
export function Trouble({ problem, here }: { problem: Problem, here?: 'members' }) {
  const kind = problem.kind ?? ''
  const page = kind.includes('SHARD') || kind === 'UNDER_REPLICATED' || kind === 'NOTHING_TO_SPARE' || kind === 'REPLICAS_DAMAGED' ? 'shards' : 'members'
  const one = problem.shards?.length === 1 ? problem.shards[0] : undefined
  // A member that is down usually needs a restart, so only its own page offers the command that removes it.
  const command = kind === 'MEMBER_DOWN' && here !== 'members' && problem.command?.startsWith('kvctl member remove') ? undefined : problem.command
  return (
    <article class="notice bad">
      <strong>{printable(problem.what ?? '')}</strong>
      <div class="more">
        <p>{sentence(printable(problem.advice ?? ''), command ? ':' : '.')}</p>
        {command && <Command text={printable(command)} />}
        {kind === 'TENANT_IN_TROUBLE' ? <a href={href('tenants')}>View tenants</a> : kind === 'BACKUP_BEHIND' ? <a href={href('backup')}>View backup</a> : page !== here && <a href={href(page, page === 'members' ? { id: problem.member_id } : one ? { id: one } : { show: 'troubled' })}>{page === 'members' ? 'View member' : one ? 'View shard' : 'View shards'}</a>}
      </div>
    </article>
  )
}

function sentence(text: string, end: string): string {
  return text.replace(/^(?!kvd |kvctl |etcd )./, first => first.toUpperCase()).replace(/[.:]$/, '') + end
}

function Row({ member, status }: { member: MemberStatus, status: Status }) {
  const disk = tightest(member.report?.disks)
  return (
    <tr>
      <td><a href={href('members', { id: member.member_id })}>{memberName(member.name, member.member_id)}</a></td>
      <td><MemberState member={member} status={status} /></td>
      <td class="clip roomy" title={version(member)}>{shortVersion(version(member))}</td>
      <td class="number">{count(member.owned)}</td>
      <td class="number roomy">{count(member.replicas)}</td>
      <td class="number roomy">{member.report ? size(member.report.store_bytes) : '?'}</td>
      {!inTenant() && <><td>{disk ? <DiskRoom disk={disk} /> : '?'}</td><td class="roomy">{mayStop(member)}</td></>}
    </tr>
  )
}

export function version(member: MemberStatus): string {
  return member.version ? printable(member.version) : '?'
}

export function MemberState({ member, status }: { member: MemberStatus, status: Status }) {
  const seconds = Number(member.seconds ?? 0)
  const since = seconds >= 0 ? ' ' + span(seconds) : ''
  return (
    <>
      {member.up ? <Badge tone="good">up{since}</Badge> : member.name ? <Badge tone="bad">down{since}</Badge> : <Badge tone="warn">never started</Badge>}
      {member.member_id === status.leader_member_id && <Badge>leader</Badge>}
      {member.learner && <Badge>learner</Badge>}
      {beingRemoved(status, member) && <Badge tone="warn">being removed</Badge>}
    </>
  )
}

export function DiskRoom({ disk }: { disk: Disk }) {
  const total = Number(disk.total ?? 0), free = Number(disk.free ?? 0)
  return <span class="room"><Meter part={1 - free / total} label={`${size(free)} of ${size(total)} free`} />{size(free)} free</span>
}

function Doings({ status }: { status: Status }) {
  // The leader's list includes the status's operations and bottlenecks. It needs quorum, so the status is the fallback.
  const { data, error } = useOperations(5000)
  const list = error === undefined && data?.operations?.length ? data : undefined
  const operations = list ? [] : status.operations ?? []
  const decisions = status.decisions ?? []
  const removals = status.removals ?? []
  const bottlenecks = list ? [] : status.bottlenecks ?? []
  if (!list && bottlenecks.length + removals.length + operations.length + decisions.length === 0) return <Empty>No operations are in progress.</Empty>
  return (
    <ul class="doings">
      {bottlenecks.map(one => (
        <li key={one}><Badge tone="warn">bottleneck</Badge><span>{printable(one)}</span></li>
      ))}
      {removals.map(one => (
        <li key={'r' + one.member_id}><Badge tone="warn">in progress</Badge><span>Removing {memberName(one.name, one.member_id)}, which still has {many(one.replicas ?? 0, 'shard replica')} and {many(one.tenants ?? 0, 'tenant')}</span></li>
      ))}
      {list && <OperationItems list={list} />}
      {operations.map(one => (
        <li key={'o' + one.shard}><Badge tone="warn">in progress</Badge><span><a href={href('shards', { id: one.shard })}>Shard {one.shard}</a>: {printable(one.what ?? '')}</span></li>
      ))}
      {decisions.slice(0, 12).map((one, i) => (
        <li key={i}><span class="faint when">{span(one.seconds_ago)} ago</span><span>{printable(one.what ?? '')}</span></li>
      ))}
      {decisions.length > 12 && <li class="faint">and {many(decisions.length - 12, 'earlier operation')}</li>}
    </ul>
  )
}

function Busiest({ title, rows }: { title: string, rows: Ranked[] }) {
  return <section class="panel"><h2>{title}</h2><Ranking rows={rows} none="No recent requests." /></section>
}
