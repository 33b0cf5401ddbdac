// The Requests page: slow requests, busiest clients and users, watches, leases and rate limits.
import { useState } from 'preact/hooks'
import { call } from '../api.ts'
import { after, equal, fromBase64, printable, show } from '../bytes.ts'
import { brief, count, id, many, size, span } from '../format.ts'
import { href, usePoll } from '../hooks.ts'
import { Key, memberName } from '../names.tsx'
import { Answered, Badge, Empty, Heading, Missing, Ranking, type Ranked } from '../parts.tsx'
import { RateLimits } from './limits.tsx'
import type { LeaseState, Requests as Answer, Silent, SlowRequest, WatchState } from '../types.ts'

const tabs = { slow: 'Slowest', busy: 'Clients and users', watches: 'Watches', leases: 'Leases', limits: 'Rate limits' } as const
type Tab = keyof typeof tabs

export function Requests({ query }: { query: URLSearchParams }) {
  const wanted = query.get('show') ?? 'slow'
  const tab = wanted in tabs ? wanted as Tab : 'slow'
  return (
    <>
      <Heading title="Requests" />
      <nav class="tabs" aria-label="What to show">
        {Object.entries(tabs).map(([value, name]) => <a key={value} href={href('requests', { show: value === 'slow' ? undefined : value })} aria-current={value === tab ? 'true' : undefined}>{name}</a>)}
      </nav>
      {tab === 'slow' && <Slowest />}
      {tab === 'busy' && <Busiest />}
      {tab === 'watches' && <Watches />}
      {tab === 'leases' && <Leases />}
      {tab === 'limits' && <RateLimits />}
    </>
  )
}

function useRequests() {
  return usePoll(signal => call<Answer>('shardadmin/requests', { limit: 50 }, signal), 5000)
}

/** keysOf formats the key range of a request or watch. */
function keysOf(key: string | undefined, end: string | undefined): string {
  const from = fromBase64(key)
  if (!end) return from.length ? show(from) : ''
  const to = fromBase64(end)
  const all = from.length === 0 || equal(from, new Uint8Array(1))
  if (equal(to, new Uint8Array(1))) return all ? '(all keys)' : `${show(from)} – (end)`
  return equal(after(from), to) ? `${show(from)}…` : `${show(from)} – ${show(to)}`
}

const parts: Record<string, string> = {
  LATCHED: 'waiting for other writes to the same keys', QUEUED: 'queued', COMMITTED: 'committing on a quorum',
  ELSEWHERE: 'round trip to another member', SERVED: 'served by the shard’s owner', SEVERAL_SHARDS: 'cross-shard coordination',
  OPERATION: 'cluster operation',
}

/** largeAnswer is the response size, in bytes, from which the size is shown as a likely cause of the latency. */
const largeAnswer = 256 << 10

function Slowest() {
  const polled = useRequests()
  return (
    <Answered polled={polled}>
      {answer => (
        <>
          <Missing silent={answer.silent} what="Requests to some members" />
          <section class="panel">
            <h2>Slowest recent requests</h2>
            <Legend />
            {answer.slowest?.length
              ? (
                <div class="scroll">
                  <table class="slow">
                    <thead><tr><th class="number">Duration</th><th>Breakdown</th><th>Request</th><th>Client</th><th>Route</th><th class="number">Finished</th></tr></thead>
                    <tbody>{answer.slowest.map((one, i) => <Slow key={i} one={one} />)}</tbody>
                  </table>
                </div>
                )
              : <Empty>No recent requests.</Empty>}
          </section>
        </>
      )}
    </Answered>
  )
}

function Slow({ one }: { one: SlowRequest }) {
  const took = one.seconds ?? 0
  const told = (one.parts ?? []).map(part => `${brief((part.seconds ?? 0) * 1e6)}: ${parts[part.kind ?? ''] ?? 'other'}`)
  const owner = one.owner_member_id ? memberName(one.owner_member_name, one.owner_member_id) : ''
  const gateway = memberName(one.gateway_member_name, one.gateway_member_id)
  return (
    <tr>
      <td class="number">{brief(took * 1e6)}</td>
      <td>
        <span class="stacked parts" role="img" aria-label={told.join('; ') || 'unknown'} title={told.join('\n') || 'No breakdown is available'}>
          {(one.parts ?? []).map((part, i) => <span key={i} class={(part.kind ?? 'UNKNOWN').toLowerCase()} style={{ width: `${took ? 100 * (part.seconds ?? 0) / took : 0}%` }} />)}
        </span>
      </td>
      <td class="border">
        {printable((one.method ?? '').replace(/^.*\//, ''))} <Key text={keysOf(one.key, one.range_end)} />
        {Number(one.response_bytes ?? 0) >= largeAnswer && <small class="line">response size: {size(one.response_bytes)}</small>}
        {one.error && <small class="line wrong">{printable(one.error)}</small>}
      </td>
      <td>{printable(one.client ?? '')}{one.user && <small class="line">{printable(one.user)}</small>}</td>
      <td>{gateway}{owner && owner !== gateway && ` → ${owner}`}{one.shard && <small class="line"><a href={href('shards', { id: one.shard })}>shard {one.shard}</a></small>}</td>
      <td class="number">{span(one.seconds_ago)} ago</td>
    </tr>
  )
}

function Legend() {
  return <ul class="key-of" aria-label="Legend">{Object.entries(parts).map(([kind, words]) => <li key={kind}><i class={kind.toLowerCase()} />{words}</li>)}</ul>
}

function Busiest() {
  const polled = useRequests()
  return (
    <Answered polled={polled}>
      {answer => (
        <>
          <Missing silent={answer.silent} what="Requests to some members" />
          <div class="columns">
            <Most title="Clients" rows={(answer.busiest_clients ?? []).map(one => ({ name: printable(one.address ?? ''), traffic: one.traffic }))} none="No recent requests." />
            <Most title="Users" rows={(answer.busiest_users ?? []).map(one => ({ name: printable(one.user ?? ''), traffic: one.traffic }))} none="Users are not tracked while authentication is disabled." />
          </div>
        </>
      )}
    </Answered>
  )
}

function Most({ title, rows, none }: { title: string, rows: Ranked[], none: string }) {
  return <section class="panel"><h2>{title}</h2><Ranking rows={rows} none={none} /></section>
}

const phases: Record<string, string> = { LIVE: 'live', CATCHING_UP: 'catching up', STALLED: 'stalled' }

function Watches() {
  const polled = usePoll(signal => call<{ watches?: WatchState[], total?: string, silent?: Silent[] }>('shardadmin/watches', { limit: 100 }, signal), 5000)
  return (
    <Answered polled={polled}>
      {answer => (
        <>
          <Missing silent={answer.silent} what="Watches of some members" />
          <section class="panel">
            <h2>{many(Number(answer.total ?? 0), 'watch', 'watches')}</h2>
            {answer.watches?.length
              ? (
                <div class="scroll">
                  <table>
                    <thead><tr><th>State</th><th class="number">Behind</th><th>Keys</th><th>Client</th><th>Member</th><th class="number">Queued</th><th class="number">Open for</th></tr></thead>
                    <tbody>
                      {answer.watches.map((one, i) => (
                        <tr key={i}>
                          <td><Badge tone={one.phase === 'STALLED' ? 'bad' : one.phase === 'CATCHING_UP' ? 'warn' : 'good'}>{phases[one.phase ?? 'LIVE'] ?? 'unknown'}</Badge></td>
                          <td class="number">{one.behind ? many(Number(one.behind), 'revision') : ''}</td>
                          <td class="border"><Key text={keysOf(one.key, one.range_end)} /></td>
                          <td>{printable(one.client ?? '')}{one.user && <span class="faint"> {printable(one.user)}</span>}</td>
                          <td>{memberName(one.member_name, one.member_id)}</td>
                          <td class="number">{one.queued_bytes ? size(one.queued_bytes) : ''}</td>
                          <td class="number">{span(one.seconds)}</td>
                        </tr>
                      ))}
                    </tbody>
                  </table>
                </div>
                )
              : <Empty>No active watches.</Empty>}
            {Number(answer.total ?? 0) > (answer.watches?.length ?? 0) && <p class="faint">Showing the watches that lag the most.</p>}
          </section>
        </>
      )}
    </Answered>
  )
}

function Leases() {
  const polled = usePoll(signal => call<{ leases?: LeaseState[], total?: string }>('shardadmin/leases', { limit: 100, keys: true }, signal), 5000)
  const [open, setOpen] = useState('')
  return (
    <Answered polled={polled}>
      {answer => (
        <section class="panel">
          <h2>{many(Number(answer.total ?? 0), 'lease')}</h2>
          {answer.leases?.length
            ? (
              <div class="scroll">
                <table>
                  <thead><tr><th>ID</th><th>Remaining TTL</th><th class="number">Granted TTL</th><th>Keys</th></tr></thead>
                  <tbody>{answer.leases.map(one => <Lease key={one.id} one={one} open={open === one.id} toggle={() => setOpen(open === one.id ? '' : one.id ?? '')} />)}</tbody>
                </table>
              </div>
              )
            : <Empty>There are no leases.</Empty>}
          {Number(answer.total ?? 0) > (answer.leases?.length ?? 0) && <p class="faint">Showing the leases that expire first.</p>}
        </section>
      )}
    </Answered>
  )
}

function Lease({ one, open, toggle }: { one: LeaseState, open: boolean, toggle: () => void }) {
  const left = one.left_seconds ?? 0
  const keys = (one.keys ?? []).map(key => show(fromBase64(key)))
  const total = Number(one.key_count ?? 0)
  const shown = open ? keys : keys.slice(0, 1)
  return (
    <tr>
      <td><code>{id(one.id)}</code></td>
      <td><Badge tone={left <= 0 ? 'bad' : left < 0.2 * Number(one.ttl_seconds ?? 0) ? 'warn' : 'plain'}>{left <= 0 ? 'expired' : span(left)}</Badge></td>
      <td class="number">{span(one.ttl_seconds)}</td>
      <td class="border">
        {total < 0 ? 'unknown' : total === 0 && <span class="faint">none</span>}
        {shown.map(key => <a key={key} class="line" href={href('keys', { key })}><Key text={key} /></a>)}
        {total > 1 && <button type="button" class="quiet" aria-expanded={open} onClick={toggle}>{open ? 'Show fewer' : `and ${count(total - 1)} more`}</button>}
        {open && total > keys.length && <span class="faint">the first {count(keys.length)} are shown</span>}
      </td>
    </tr>
  )
}
