// Charts of request rate, latency and errors over time, for the cluster and for the selected or outlier member.
import { useState } from 'preact/hooks'
import { call } from '../api.ts'
import { brief, rate, spans } from '../format.ts'
import { columnStart } from '../heatmap.ts'
import { href, usePoll } from '../hooks.ts'
import { memberName } from '../names.tsx'
import { begin, path, top, unlike, type Unlike } from '../pace.ts'
import { Empty, Missing } from '../parts.tsx'
import type { Pace as Answer, PaceLines } from '../types.ts'

const columns = 60

/** fewest is the minimum number of columns in a chart, even for a new cluster. */
const fewest = 10

interface Line { name: string, kind: 'main' | 'second' | 'bad' | 'member', values: readonly (number | undefined)[] }

/** Pace shows the charts. They are optional, so it renders nothing if the data cannot be loaded. */
export function Pace() {
  const [seconds, setSeconds] = useState(3600)
  const polled = usePoll(signal => call<Answer>('shardadmin/pace', { seconds, columns }, signal), 15_000, [seconds])
  const [chosen, setChosen] = useState('')
  const [at, setAt] = useState<number>()
  const { data } = polled
  if (!data && polled.error !== undefined) return null
  const members = data?.members ?? []
  const other = chosen ? undefined : unlike(members)
  const member = members.find(one => one.member_id === chosen) ?? other?.member
  const first = begin(data?.all, fewest)
  const length = (data?.all?.requests?.length ?? columns) - first
  const when = polled.at ?? new Date()
  const time = (column: number) => columnStart(column, length, data?.column_seconds ?? 60, when)
    .toLocaleString([], seconds > 86400 ? { weekday: 'short', hour: '2-digit', minute: '2-digit' } : { hour: '2-digit', minute: '2-digit' })
  const of = (lines: PaceLines | undefined, what: keyof PaceLines, still = false) => (lines?.[what] ?? []).slice(first).map((n, i) =>
    // Latency is undefined for a column without requests.
    (lines?.requests?.[first + i] ?? -1) < 0 || (still && n === 0) ? undefined : n)
  const also = (what: keyof PaceLines, still = false, word = ''): Line[] =>
    member ? [{ name: memberName(member.name, member.member_id) + word, kind: 'member', values: of(member.lines, what, still) }] : []
  const look = (event: MouseEvent) => {
    const box = (event.currentTarget as Element).getBoundingClientRect()
    setAt(Math.min(length - 1, Math.max(0, Math.floor(length * (event.clientX - box.left) / box.width))))
  }
  const step = (event: KeyboardEvent) => {
    const way = { ArrowLeft: -1, ArrowRight: 1 }[event.key]
    if (event.key === 'Escape') setAt(undefined)
    if (!way) return
    event.preventDefault()
    setAt(Math.min(length - 1, Math.max(0, (at ?? length - 1) + way)))
  }
  const chart = { length, at: at === undefined || at >= length ? undefined : at, look, leave: () => setAt(undefined), times: [0, length / 2].map(i => time(Math.floor(i))) }
  return (
    <section class="panel pace">
      <header>
        <h2>Requests over time</h2>
        <span class="faint" aria-live="polite">
          {chart.at !== undefined && <>at {time(chart.at)}<span class="unseen">: {told(data?.all, first + chart.at)}</span></>}
        </span>
        <div class="actions">
          <select aria-label="Member to compare with the cluster" value={chosen} onChange={event => setChosen(event.currentTarget.value)}>
            <option value="">Compare with a member…</option>
            {members.map(one => <option key={one.member_id} value={one.member_id}>{memberName(one.name, one.member_id)}</option>)}
          </select>
          <select aria-label="Time range" value={seconds} onChange={event => { setSeconds(Number(event.currentTarget.value)); setAt(undefined) }}>
            {Object.entries(spans).filter(([value]) => Number(value) >= 60 * columns).map(([value, name]) => <option key={value} value={value}>{name}</option>)}
          </select>
        </div>
      </header>
      {!data
        ? <div class="charts"><div class="chart-room waiting" role="status">Loading…</div></div>
        : (data.all?.requests ?? []).every(n => n <= 0)
          ? <Empty>No requests in this time range.</Empty>
          : (
            <div class="charts" role="application" tabIndex={0} aria-label="Requests, latency and errors over time. Use the left and right arrow keys to move through time." onKeyDown={step} onBlur={() => setAt(undefined)}>
              <Chart {...chart} title="Requests per second" write={rate} least={1}
                lines={[{ name: 'all', kind: 'main', values: of(data.all, 'requests') }, { name: 'writes', kind: 'second', values: of(data.all, 'writes') }, ...also('requests')]} />
              <Chart {...chart} title="Latency" write={n => n ? brief(n) : '–'} least={100}
                lines={[{ name: 'p99', kind: 'main', values: of(data.all, 'p99_micros', true) }, { name: 'p50', kind: 'second', values: of(data.all, 'median_micros', true) }, ...also('p99_micros', true, ' p99')]} />
              <Chart {...chart} title="Errors per second" write={rate} least={1}
                lines={[{ name: 'all', kind: 'bad', values: of(data.all, 'failed') }, ...also('failed')]} />
            </div>
            )}
      <p class="says">
        {other && <Says other={other} />}
        <span class="faint ways"><a href={href('heat')}>Heat map</a> <a href={href('requests')}>Slow requests</a></span>
      </p>
      <Missing silent={data?.silent} what="Requests to some members" />
    </section>
  )
}

/** told describes a column's values for screen readers. */
function told(lines: PaceLines | undefined, at: number): string {
  const requests = lines?.requests?.[at] ?? -1
  if (requests < 0) return 'no data'
  return `${rate(requests)} requests per second, p99 ${brief(lines?.p99_micros?.[at])}, p50 ${brief(lines?.median_micros?.[at])}, ${rate(lines?.failed?.[at])} errors per second`
}

function Says({ other: { member, what, has, most } }: { other: Unlike }) {
  const name = <a href={href('members', { id: member.member_id })}>{memberName(member.name, member.member_id)}</a>
  switch (what) {
    case 'failed': return <span>{name} stands out: {rate(has)} errors per second, compared with at most {rate(most)} on other members.</span>
    case 'p99': return <span>{name} stands out: its p99 latency is {brief(has)}, compared with at most {brief(most)} on other members.</span>
    case 'requests': return <span>{name} stands out: {rate(has)} requests per second, compared with at most {rate(most)} on other members.</span>
  }
}

/** Chart draws a line chart. Its caption shows the values at the cursor, or the latest values without a cursor. */
function Chart({ title, lines, write, least, length, at, look, leave, times }: {
  title: string, lines: readonly Line[], write: (n: number | undefined) => string, least: number
  length: number, at: number | undefined, look: (event: MouseEvent) => void, leave: () => void, times: readonly string[]
}) {
  const upper = top(lines.flatMap(line => line.values.filter(n => n !== undefined)), least)
  const said = lines.map(line => `${line.name} ${write(line.values[at ?? length - 1])}`)
  return (
    <figure>
      <figcaption>
        <b>{title}</b>
        {lines.map(line => <span key={line.kind}><i class={line.kind} />{line.name} <span class="now">{write(line.values[at ?? length - 1])}</span></span>)}
      </figcaption>
      <div class="plot">
        <span class="scale" aria-hidden="true">{write(upper)}</span>
        <svg viewBox={`0 0 ${length} 100`} preserveAspectRatio="none" role="img" aria-label={`${title}, ${at === undefined ? 'now' : 'then'}: ${said.join(', ')}; the chart goes up to ${write(upper)}`} onMouseMove={look} onMouseLeave={leave}>
          <path class="grid" d={`M0 0H${length}M0 50H${length}M0 100H${length}`} />
          {at !== undefined && <path class="cursor" d={`M${at + 0.5} 0V100`} />}
          {lines.map(line => <path key={line.kind} class={line.kind} d={path(line.values, upper)} />)}
        </svg>
      </div>
      <div class="times" aria-hidden="true">{times.map(one => <span key={one}>{one}</span>)}<span>now</span></div>
    </figure>
  )
}
