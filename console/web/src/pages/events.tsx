// The Events page, and the overview's list of recent events.
import { call } from '../api.ts'
import { printable } from '../bytes.ts'
import { count, moment } from '../format.ts'
import { href, usePoll } from '../hooks.ts'
import { Answered, Badge, Empty, Heading, Missing } from '../parts.tsx'
import { inTenant } from '../tenancy.ts'
import type { Silent } from '../types.ts'

interface ClusterEvent { id?: string, unix_micros?: string, kind?: string | number, warning?: boolean, message?: string, reason?: string, result?: string | number, error?: string }
interface EventList { events?: ClusterEvent[], more?: boolean, silent?: Silent[] }
interface Filter { kinds?: string[], only_warnings?: boolean }

const tabs: { show?: string, name: string, filter: Filter }[] = [
  { name: 'All', filter: {} },
  { show: 'warnings', name: 'Warnings', filter: { only_warnings: true } },
  { show: 'problems', name: 'Problems', filter: { kinds: ['PROBLEM'] } },
  { show: 'members', name: 'Leader and members', filter: { kinds: ['LEADER', 'MEMBER'] } },
  { show: 'settings', name: 'Alarms and settings', filter: { kinds: ['ALARM', 'SETTING'] } },
  { show: 'scheduler', name: 'Scheduler and shards', filter: { kinds: ['SCHEDULER', 'SHARD'] } },
  { show: 'tenants', name: 'Tenants', filter: { kinds: ['TENANT'] } },
]

const pageSize = 200

export function Events({ query }: { query: URLSearchParams }) {
  const { show, filter } = tabs.find(tab => tab.show === query.get('show')) ?? {}
  const until = query.get('until')?.match(/^\d{1,18}$/)?.[0]
  const polled = usePoll(signal => call<EventList>('eventadmin/list', { ...filter, limit: pageSize, until_unix_micros: until }, signal), 5000, [show, until])
  return (
    <>
      <Heading title="Events" polled={polled}>{until && <a href={href('events', { show })}>Newest events</a>}</Heading>
      <nav class="tabs" aria-label="What to show">
        {tabs.filter(tab => (tab.show !== 'tenants' && tab.show !== 'problems') || !inTenant()).map(tab => (
          <a key={tab.name} href={href('events', { show: tab.show })} aria-current={tab.show === show ? 'true' : undefined}>{tab.name}</a>
        ))}
      </nav>
      <Answered polled={polled}>
        {({ events = [], more, silent }) => (
          <>
            <Missing silent={silent} what="Events that only these members know" />
            <section class="panel">
              <List events={events} />
              {more && <p><a href={href('events', { show, until: events.at(-1)?.unix_micros })}>Show {count(pageSize)} older events</a></p>}
            </section>
          </>
        )}
      </Answered>
    </>
  )
}

const recentCount = 5
const dayMillis = 24 * 3600_000

/** recent returns the newest events and the newest warnings of the last day, so that restarts do not hide the failure before them. */
async function recent(signal: AbortSignal): Promise<ClusterEvent[]> {
  // Shard operations would soon displace a leader change.
  const request = { kinds: ['LEADER', 'MEMBER', 'ALARM', 'SETTING'], limit: recentCount }
  const warnings = [['LEADER', 'ALARM', 'SETTING'], ['MEMBER'], ['PROBLEM']].map(kinds => (
    { ...request, kinds, only_warnings: true, since_unix_micros: String((Date.now() - dayMillis) * 1000) }
  ))
  const lists = await Promise.all([request, ...warnings].map(one => call<EventList>('eventadmin/list', one, signal)))
  const byID = new Map(lists.flatMap(list => list.events ?? []).map(one => [one.id, one]))
  return [...byID.values()].sort((a, b) => Number(b.unix_micros) - Number(a.unix_micros))
}

export function RecentEvents() {
  const polled = usePoll(recent, 5000)
  if (!polled.data) return null
  return (
    <section class="panel">
      <h2>Recent events and warnings</h2>
      <List events={polled.data} />
      <p><a href={href('events')}>Show all</a></p>
    </section>
  )
}

function label(value: string | number | undefined): string {
  return String(value ?? 'other').toLowerCase().replaceAll('_', ' ')
}

function List({ events }: { events: readonly ClusterEvent[] }) {
  if (events.length === 0) return <Empty>No events.</Empty>
  return (
    <ul class="events">
      {events.map(one => (
        <li key={one.id}>
          <span class="faint">{moment(new Date(Number(one.unix_micros ?? 0) / 1000))}</span>
          <span><Badge tone={one.warning ? 'warn' : 'plain'}>{label(one.kind)}{one.warning && ' !'}</Badge></span>
          <div>
            {printable(one.message ?? '')}
            {one.reason && <span class="faint">: {printable(one.reason)}</span>}
            {one.result && ` (${label(one.result)})`}
            {one.error && <div class="wrong">{printable(one.error)}</div>}
          </div>
        </li>
      ))}
    </ul>
  )
}
