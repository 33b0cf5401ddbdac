import { useRef, useState } from 'preact/hooks'
import { call } from '../api.ts'
import { printable } from '../bytes.ts'
import { brief, count, id, limitSize, many, percent, rate, shortVersion, size, span } from '../format.ts'
import { href, usePoll } from '../hooks.ts'
import { load, type Load } from '../load.ts'
import { allMembers, beingRemoved, mayStop, memberName, nameIn, word } from '../names.tsx'
import { Answered, Aside, Badge, Command, Dialog, Doing, Empty, Facts, Field, Heading, Notice } from '../parts.tsx'
import { inTenant } from '../tenancy.ts'
import type { Certificate, Member, MemberStatus, Status } from '../types.ts'
import { Copies } from './copies.tsx'
import { DiskRoom, MemberState, tightest, Trouble, version } from './overview.tsx'
import { Resources } from './resources.tsx'
import { zoneOf } from './zones.tsx'

interface Both { status: Status, list: Member[] }

async function look(signal: AbortSignal): Promise<Both> {
  // A serializable member list is served locally, so it works without quorum.
  const [status, members] = await Promise.all([
    call<Status>('shardadmin/status', {}, signal),
    call<{ members?: Member[] }>('cluster/member/list', { linearizable: false }, signal),
  ])
  return { status, list: members.members ?? [] }
}

type Deeds = 'remove' | 'promote' | 'urls' | 'lead'

export function Members({ query }: { query: URLSearchParams }) {
  const polled = usePoll(look, 5000)
  const [adding, setAdding] = useState(false)
  const chosen = query.get('id')
  // If the selected member is removed, keep showing its panel and the action's result.
  const last = useRef<MemberStatus | undefined>(undefined)
  return (
    <>
      <Heading title="Members" polled={polled}>
        {!inTenant() && <button type="button" class="primary" disabled={!polled.data} onClick={() => setAdding(true)}>Add a member</button>}
      </Heading>
      {inTenant() && <p class="faint">The host cluster manages a tenant’s members automatically.</p>}
      <Answered polled={polled}>
        {both => {
          const members = allMembers(both.status)
          const before = allMembers(polled.before?.status)
          const there = members.find(one => one.member_id === chosen)
          if (there) last.current = there
          const member = there ?? (last.current?.member_id === chosen ? last.current : undefined)
          return (
            <>
              <div class={member ? 'split' : ''}>
                <section class="panel">
                  <div class="scroll">
                    <table class="choose">
                      <thead><tr><th>Name</th><th>State</th>{both.status.zones && <th class="roomy">Zone</th>}<th class="optional">Version</th><th class="number">Owns</th><th class="number roomy">Replicas</th><th class="number optional">Requests/s</th><th class="number optional" title="99th percentile of request latency">p99</th>{!inTenant() && <><th class="number optional">CPU</th><th class="number optional">Memory</th></>}<th class="number optional">Store</th>{!inTenant() && <th>Disk</th>}</tr></thead>
                      <tbody>{members.map(one => <Row key={one.member_id} member={one} work={load(before, [one])} status={both.status} chosen={one === member} />)}</tbody>
                    </table>
                  </div>
                </section>
                {member && <About key={member.member_id} member={member} gone={!there} both={both} changed={polled.refresh} />}
              </div>
              <Copies members={members} />
              {!inTenant() && polled.at && <Resources members={members} before={before} at={polled.at} />}
              <RoundTrips members={members} />
              {adding && <Add both={both} close={() => { setAdding(false); polled.refresh() }} />}
            </>
          )
        }}
      </Answered>
    </>
  )
}

function Row({ member, work, status, chosen }: { member: MemberStatus, work: Load | undefined, status: Status, chosen: boolean }) {
  const disk = tightest(member.report?.disks)
  return (
    <tr class={chosen ? 'chosen' : ''}>
      <td><a href={href('members', { id: member.member_id })} aria-current={chosen || undefined}>{memberName(member.name, member.member_id)}</a></td>
      <td><MemberState member={member} status={status} /></td>
      {status.zones && <td class="roomy">{zoneOf(status, member) ?? 'none'}</td>}
      <td class="clip optional" title={version(member)}>{shortVersion(version(member))}</td>
      <td class="number">{count(member.owned)}</td>
      <td class="number roomy">{count(member.replicas)}</td>
      <td class="number optional">{work ? rate(work.requests) : '?'}</td>
      <td class="number optional">{work?.slow === undefined ? '–' : brief(work.slow)}</td>
      {!inTenant() && (
        <>
          <td class="number optional">{work ? percent(work.cpu) : '?'}</td>
          <td class="number optional">{member.report?.work ? size(member.report.work.memory_bytes) : '?'}</td>
        </>
      )}
      <td class="number optional">{member.report ? size(member.report.store_bytes) : '?'}</td>
      {!inTenant() && <td>{disk ? <DiskRoom disk={disk} /> : '?'}</td>}
    </tr>
  )
}

/** most is the largest number of members for which the round-trip table fits on the page. */
const most = 15

/** RoundTrips shows the round-trip time between each pair of members. */
function RoundTrips({ members }: { members: MemberStatus[] }) {
  if (members.length < 2 || members.length > most || !members.some(one => one.report?.round_trips)) return null
  return (
    <section class="panel">
      <h2>Round-trip times</h2>
      <div class="scroll">
        <table class="pairs">
          <thead><tr><th>From</th>{members.map(one => <th key={one.member_id} class="number">to {memberName(one.name, one.member_id)}</th>)}</tr></thead>
          <tbody>
            {members.map(from => (
              <tr key={from.member_id}>
                <th scope="row">{memberName(from.name, from.member_id)}</th>
                {members.map(to => {
                  const trip = from.report?.round_trips?.find(one => one.member_id === to.member_id)
                  return <td key={to.member_id} class="number">{from === to ? '' : trip ? brief(trip.micros) : '?'}</td>
                })}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
    </section>
  )
}

function About({ member, gone, both, changed }: { member: MemberStatus, gone: boolean, both: Both, changed: () => void }) {
  const [deed, setDeed] = useState<Deeds>()
  const { status, list } = both
  const listed = list.find(one => one.ID === member.member_id)
  const leads = member.member_id === status.leader_member_id
  const report = member.report
  const name = memberName(member.name, member.member_id)
  return (
    <Aside title={name} back={href('members')}>
      {gone ? <Empty>This member has been removed.</Empty> : <p><MemberState member={member} status={status} /></p>}
      {!gone && status.problems?.filter(one => one.member_id === member.member_id).map((one, i) => <Trouble key={i} problem={one} here="members" />)}
      {!report && member.no_report && member.up && <Notice tone="plain" title={printable(member.no_report)} />}
      <Facts facts={[
        ['ID', <code>{id(member.member_id)}</code>],
        ['Version', version(member)],
        ['Zone', zoneOf(status, member)],
        ['Uptime', report && span(report.uptime_seconds)],
        ['Safe to stop', !inTenant() && member.up && mayStop(member)],
        ['Client URLs', <Urls urls={listed?.clientURLs} />],
        ['Peer URLs', !inTenant() && <Urls urls={listed?.peerURLs} />],
        ['Shards', `owns ${count(member.owned)}, has replicas of ${count(member.replicas)}`],
        ['Memory', !inTenant() && report?.work && size(report.work.memory_bytes)],
        ['Store', report && `${size(report.store_bytes)}${Number(report.quota_bytes ?? 0) > 0 ? ` of ${limitSize(report.quota_bytes)}` : ''}`],
        ...(report?.disks ?? []).map((disk): [string, preact.ComponentChildren] => [`Disk of ${printable(disk.path ?? '')}`, <DiskRoom disk={disk} />]),
        ['Damaged replicas', report?.damaged_replicas ? <Badge tone="bad">{count(report.damaged_replicas)}</Badge> : undefined],
        ['Disconnected from', report?.absences?.length ? report.absences.map(one => `${nameIn(allMembers(status), one.member_id)} for ${span(one.seconds)}`).join(', ') : undefined],
        ['Certificates', report?.certificates?.length ? <ul>{report.certificates.map(one => <li key={one.setting}>{certificate(one)}</li>)}</ul> : undefined],
      ]} />
      <div class="deeds" hidden={gone || beingRemoved(status, member)}>
        {!leads && member.up && !member.learner && <button type="button" onClick={() => setDeed('lead')}>Make leader</button>}
        {!inTenant() && (
          <>
            {member.learner && <button type="button" onClick={() => setDeed('promote')}>Promote</button>}
            <button type="button" onClick={() => setDeed('urls')}>Change peer URLs</button>
            <button type="button" onClick={() => setDeed('remove')}>Remove</button>
          </>
        )}
      </div>
      {deed === 'remove' && <Remove member={member} name={name} status={status} close={() => { setDeed(undefined); changed() }} />}
      {deed === 'promote' && (
        <Doing close={() => { setDeed(undefined); changed() }} deed={{
          title: `Promote ${name}`, button: 'Promote', command: `kvctl member promote ${id(member.member_id)}`,
          what: <p>{name} is a learner and does not vote. After the promotion it votes and can own shards. The promotion is rejected until it has caught up.</p>,
          act: async () => { await call('cluster/member/promote', { ID: member.member_id }); return `${name} is now a voting member.` },
        }} />
      )}
      {deed === 'urls' && <Addresses member={member} name={name} urls={listed?.peerURLs ?? []} close={() => { setDeed(undefined); changed() }} />}
      {deed === 'lead' && (
        <Doing close={() => { setDeed(undefined); changed() }} deed={{
          title: `Make ${name} the leader`, button: 'Transfer leadership', command: `kvctl move-leader ${id(member.member_id)}`,
          what: <p>{nameIn(allMembers(status), status.leader_member_id)} stops assigning revisions, and {name} takes over. Writes wait briefly but do not fail. Shards without a preferred owner move to the new leader.</p>,
          act: async () => { await call('shardadmin/moveleader', { member_id: member.member_id }); return `${name} is the leader.` },
        }} />
      )}
    </Aside>
  )
}

function Urls({ urls }: { urls: string[] | undefined }) {
  return urls?.length ? <>{urls.map(url => <code key={url} class="line">{printable(url)}</code>)}</> : <>unknown</>
}

function certificate(one: Certificate): string {
  const file = `--${printable(one.setting ?? '')}` + (one.ca_subject ? ` (CA ${printable(one.ca_subject)})` : '')
  if (one.error) return `${file}: ${printable(one.error)}`
  const left = Number(one.left_seconds ?? 0)
  return left > 0 ? `${file}: ${span(left)} left` : `${file}: expired ${span(-left)} ago`
}

function Remove({ member, name, status, close }: { member: MemberStatus, name: string, status: Status, close: () => void }) {
  const voters = status.voters ?? 0
  return (
    <Doing close={close} deed={{
      title: `Remove ${name}`, button: 'Remove', danger: true, confirm: name, command: `kvctl member remove ${id(member.member_id)}`,
      what: (
        <ul class="list">
          <li>{name} is permanently removed from the cluster. To add it again, you need an empty data directory.</li>
          <li>{member.replicas ? `Its replicas of ${many(member.replicas, 'shard')} move to other members, if there are enough.` : 'It has no replicas of shards.'}{member.up && ' Keep it running until its process exits, even if this request times out. The overview shows the progress.'}</li>
          {!!member.loss_costs && voters > 2 && <li>While shards need {name} for quorum, the removal is rejected and nothing changes.</li>}
          {!member.learner && voters > 1 && <li>{many(voters - 1, 'voting member')} will be left{voters - 1 < 3 && ', so the cluster cannot tolerate a failure'}.</li>}
        </ul>
      ),
      act: async () => { await call('cluster/member/remove', { ID: member.member_id }); return `${name} was removed.` },
    }} />
  )
}

function Addresses({ member, name, urls, close }: { member: MemberStatus, name: string, urls: string[], close: () => void }) {
  const [text, setText] = useState(urls.join(', '))
  const wanted = text.split(',').map(one => one.trim()).filter(one => one !== '')
  return (
    <Doing close={close} ready={wanted.length > 0} deed={{
      title: `Change the peer URLs of ${name}`, button: 'Change', command: `kvctl member update ${id(member.member_id)} --peer-urls=${word(wanted.join(','))}`,
      what: <p>The other members will connect to {name} at these URLs. Restart it with matching <code>--listen-peer-urls</code>; until then, they consider it down.</p>,
      act: async () => { await call('cluster/member/update', { ID: member.member_id, peerURLs: wanted }); return 'The peer URLs were updated.' },
    }}>
      <Field label="Peer URLs" hint="Separate multiple URLs with commas.">
        <input value={text} onInput={event => setText(event.currentTarget.value)} spellcheck={false} autocomplete="off" />
      </Field>
    </Doing>
  )
}

/** Add is the dialog that builds the command line for a new member, which then joins automatically. */
function Add({ both, close }: { both: Both, close: () => void }) {
  const peers = both.list.flatMap(one => one.peerURLs ?? [])
  const scheme = peers[0]?.startsWith('https:') ? 'https' : 'http'
  const clients = both.list.flatMap(one => one.clientURLs ?? [])[0]?.startsWith('https:') ? 'https' : 'http'
  const taken = new Set(both.list.map(one => one.name))
  const free = () => { for (let n = both.list.length + 1; ; n++) if (!taken.has('m' + n)) return 'm' + n }
  const [name, setName] = useState(free)
  const [host, setHost] = useState('')
  const at = host.trim() === '' ? 'HOST' : host.trim().includes(':') && !host.includes('[') ? `[${host.trim()}]` : host.trim()
  const any = at.startsWith('[') ? '[::]' : '0.0.0.0'
  const lines = [
    `kvd --name ${word(name || 'NAME')} --data-dir ${word((name || 'NAME') + '.kvd')} --join ${word(peers.join(','))}`,
    `  --listen-peer-urls ${scheme}://${any}:2380 --initial-advertise-peer-urls ${word(`${scheme}://${at}:2380`)}`,
    `  --listen-client-urls ${clients}://${any}:2379 --advertise-client-urls ${word(`${clients}://${at}:2379`)}`,
  ]
  if (scheme === 'https') lines.push('  --peer-cert-file CERT --peer-key-file KEY --peer-trusted-ca-file CA --peer-client-cert-auth')
  if (clients === 'https') lines.push('  --cert-file CERT --key-file KEY')
  return (
    <Dialog title="Add a member" wide disposable close={close}>
      <div class="body">
        <div class="pair">
          <Field label="Name" {...(taken.has(name) && { hint: 'This name is already in use.' })}><input value={name} onInput={event => setName(event.currentTarget.value)} spellcheck={false} autocomplete="off" /></Field>
          <Field label="Host" hint="Host name or IP address that the other members can reach."><input value={host} onInput={event => setHost(event.currentTarget.value)} placeholder="m4.example.com" spellcheck={false} autocomplete="off" autofocus /></Field>
        </div>
        <p>Run this command on that machine. The member joins automatically and becomes a voter once it has caught up. Replicas then move to it gradually.</p>
        <Command text={lines.join(' \\\n')} />
      </div>
      <footer><button type="button" class="primary" onClick={close}>Close</button></footer>
    </Dialog>
  )
}
