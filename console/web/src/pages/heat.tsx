import { useEffect, useMemo, useRef, useState } from 'preact/hooks'
import { call } from '../api.ts'
import { compare, fromBase64, printable, read, show, toBase64 } from '../bytes.ts'
import { percent, rate, span, spans } from '../format.ts'
import { columnStart, differ, even, labels, middle, rowName } from '../heatmap.ts'
import { go, href, usePhone, usePoll } from '../hooks.ts'
import { bound, Key } from '../names.tsx'
import { Answered, Aside, Empty, Facts, Heading, Missing, Ranking } from '../parts.tsx'
import { Relief } from './shards.tsx'
import { themeChanged } from '../theme.tsx'
import type { Heat as Picture, HeatRow } from '../types.ts'

type What = 'both' | 'reads' | 'writes'
const whats: Record<What, string> = { both: 'Reads and writes', reads: 'Reads', writes: 'Writes' }

export function Heat({ query }: { query: URLSearchParams }) {
  const wanted = Number(query.get('back') ?? 0) in spans ? Number(query.get('back')) : undefined
  const from = query.get('from') ?? '', to = query.get('to') ?? ''
  const [what, setWhat] = useState<What>('both')
  const polled = usePoll(async signal => {
    const look = (seconds: number) => call<Picture>('shardadmin/heat', {
      start: toBase64(read(from)), end: toBase64(read(to)), seconds, columns: Math.min(120, seconds / 60), rows: 96,
    }, signal)
    const picture = await look(wanted ?? 3600)
    // If the members have recorded at most 10 minutes, a one-hour map would be nearly empty.
    return wanted === undefined && Number(picture.observed_seconds ?? 0) <= 600 ? look(600) : picture
  }, 15_000, [wanted, from, to])
  const seconds = wanted ?? Math.round((polled.data?.column_seconds ?? 60) * (polled.data?.columns?.length ?? 60))
  const back = wanted === undefined ? undefined : String(wanted)
  return (
    <>
      <Heading title="Heat" polled={polled}>
        {(from || to) && <a class="button" href={href('heat', { back })}>All keys</a>}
        <select aria-label="What to show" value={what} onChange={event => setWhat(event.currentTarget.value as What)}>
          {Object.entries(whats).map(([value, name]) => <option key={value} value={value}>{name}</option>)}
        </select>
        <select aria-label="Time range" value={seconds} onChange={event => go(href('heat', { back: event.currentTarget.value, from, to }), true)}>
          {Object.entries(spans).map(([value, name]) => <option key={value} value={value}>{name}</option>)}
        </select>
      </Heading>
      <Answered polled={polled}>
        {picture => <Shown picture={picture} what={what} at={polled.at ?? new Date()} zoom={row => href('heat', { back, from: row.start && show(fromBase64(row.start)), to: row.end && show(fromBase64(row.end)) })} />}
      </Answered>
    </>
  )
}

/** values returns the requests per second of each cell, indexed by column and then by row. */
function values(columns: NonNullable<Picture['columns']>, rows: number, what: What): number[][] {
  return columns.map(column => Array.from({ length: rows }, (_, i) => (what === 'writes' ? 0 : column.reads?.[i] ?? 0) + (what === 'reads' ? 0 : column.writes?.[i] ?? 0)))
}

interface Cell { column: number, row: number }

/** Spot is the selected key range and time interval. The selection persists when the heat map refreshes. */
interface Spot { row: HeatRow, from: Date, seconds: number }

function Shown({ picture, what, at, zoom }: { picture: Picture, what: What, at: Date, zoom: (row: HeatRow) => string }) {
  const rows = picture.rows ?? [], columns = useMemo(() => even(picture, at), [picture])
  const [cell, setCell] = useState<Cell>()
  const [spot, setSpot] = useState<Spot>()
  const cells = useMemo(() => values(columns, rows.length, what), [columns, what])
  const most = useMemo(() => Math.max(0, ...cells.map(column => Math.max(0, ...column))), [cells])
  const step = picture.column_seconds ?? 60
  const observed = Number(picture.observed_seconds ?? 0)
  const time = (column: number) => columnStart(column, columns.length, step, at)
  const clock = (date: Date) => date.toLocaleString([], step * columns.length > 86400 ? { weekday: 'short', hour: '2-digit', minute: '2-digit' } : { hour: '2-digit', minute: '2-digit' })
  const under = cell && rows[cell.row] && columns[cell.column] ? cell : undefined
  const choose = ({ column, row }: Cell) => { const chosen = rows[row]; if (chosen) setSpot({ row: chosen, from: time(column), seconds: column === columns.length - 1 ? Math.max(1, (at.getTime() - time(column).getTime()) / 1000) : step }) }
  const marked = useMemo(() => spot ? rows.flatMap((row, i) => overlap(row, spot.row) ? [i] : []) : [], [rows, spot])
  if (rows.length === 0 || most === 0) {
    return <><Missing silent={picture.silent} what="Requests to some members" /><Empty>No requests in this time range{observed < step * columns.length && `; the members have only recorded the last ${span(observed)}`}.</Empty></>
  }
  return (
    <>
      <Missing silent={picture.silent} what="Requests to some members" />
      <div class={spot ? 'split' : ''}>
        <section class="panel heat">
          <div class="chart">
            <Labels rows={rows} cells={cells} />
            <Canvas rows={rows} cells={cells} most={most} cell={under} marked={marked} moment={spot && Math.round((spot.from.getTime() - time(0).getTime()) / 1000 / step)} look={setCell} choose={choose} />
            <div class="times" aria-hidden="true">{[0, 0.25, 0.5, 0.75].map(part => <span key={part}>{clock(time(part * columns.length))}</span>)}<span>now</span></div>
          </div>
          <p class="reading" aria-live="polite">
            {under
              ? <><b>{clock(time(under.column))}</b> <Key text={range(rows[under.row] as HeatRow)} /> {rate(columns[under.column]?.reads?.[under.row])} reads/s, {rate(columns[under.column]?.writes?.[under.row])} writes/s</>
              : <span class="faint">Rows are key ranges, columns are time, and lines mark shard boundaries. Click a cell to see its clients.{observed < step * columns.length && ` The members have only recorded the last ${span(observed)}.`}</span>}
            <span class="legend" aria-hidden="true">0 <i /> {rate(most)}/s</span>
          </p>
        </section>
        {spot && (
          <Aside title={clock(spot.from)} back={location.hash} close={() => setSpot(undefined)}>
            <Facts facts={[
              ['From key', <Key text={bound(spot.row.start, false, 'start')} />],
              ['To key', <Key text={bound(spot.row.end, false, 'end')} />],
            ]} />
            <Askers spot={spot} />
            <div class="deeds">
              <a class="button" href={zoom(spot.row)}>Zoom in</a>
              {spot.row.start && <a class="button" href={href('keys', { in: common(spot.row) })}>View keys</a>}
            </div>
            {spot.row.shard && <Relief key={spot.row.shard} id={spot.row.shard} {...halves(picture, spot.row.shard)} />}
          </Aside>
        )}
      </div>
    </>
  )
}

/** overlap reports whether two key ranges overlap. */
function overlap(a: HeatRow, b: HeatRow): boolean {
  const before = (one: HeatRow, other: HeatRow) => !one.end || compare(fromBase64(other.start), fromBase64(one.end)) < 0
  return before(a, b) && before(b, a)
}

/** common returns the common prefix of a range's start and end keys. */
function common(row: HeatRow): string {
  const start = fromBase64(row.start), end = fromBase64(row.end)
  let same = 0
  while (same < start.length && same < end.length && start[same] === end[same]) same++
  return same > 0 ? show(start.slice(0, same)) : ''
}

/** Askers lists the clients that accessed the selected keys in the selected interval. */
function Askers({ spot }: { spot: Spot }) {
  const { row, from, seconds } = spot
  const polled = usePoll(signal => call<Picture>('shardadmin/heat', {
    start: row.start, end: row.end, seconds: Math.round(seconds), columns: 1, rows: 1, clients: 8,
    seconds_ago: Math.max(0, Math.round((Date.now() - from.getTime()) / 1000 - seconds)),
  }, signal), 0, [spot])
  return (
    <section class="askers">
      <h3>Clients</h3>
      <Answered polled={polled}>
        {answer => {
          const sum = (of: number[] | undefined) => (of ?? []).reduce((a, b) => a + b, 0)
          const column = answer.columns?.[0]
          return (
            <>
              <Missing silent={answer.silent} what="Clients of some members" />
              <Ranking none="No clients were recorded for these keys at that time."
                rows={(answer.clients ?? []).map(one => ({ name: printable(one.user ? `${one.user}@${one.address ?? ''}` : one.address ?? ''), traffic: one.traffic }))} />
              <p class="faint">{rate(sum(column?.reads))} reads/s and {rate(sum(column?.writes))} writes/s in total.</p>
            </>
          )
        }}
      </Answered>
    </section>
  )
}

/** halves suggests the split key that divides a shard's requests most evenly, with an explanation for the user. */
function halves(picture: Picture, shard: string): { at: string, why: string | undefined } {
  const rows = (picture.rows ?? []).map((row, i) => ({ row, requests: (picture.columns ?? []).reduce((sum, column) => sum + (column.reads?.[i] ?? 0) + (column.writes?.[i] ?? 0), 0) }))
    .filter(one => one.row.shard === shard)
  const all = rows.reduce((sum, one) => sum + one.requests, 0)
  let best: { key: string, share: number } | undefined, before = 0
  rows.forEach(({ row, requests }, i) => {
    const share = 1 - before / all
    if (i > 0 && row.start && (!best || Math.abs(share - 0.5) < Math.abs(best.share - 0.5))) best = { key: show(fromBase64(row.start)), share }
    before += requests
  })
  if (!best || all === 0) return { at: '', why: undefined }
  return { at: best.key, why: `${percent(best.share)} of its requests in the time shown were for keys at or after this key.` }
}

function range(row: HeatRow): string {
  return `${bound(row.start, false, 'start')} – ${bound(row.end, false, 'end')}`
}

/** Labels shows the row labels to the left of the heat map. On a phone, they overlay the map. */
function Labels({ rows, cells }: { rows: HeatRow[], cells: number[][] }) {
  const phone = usePhone()
  const shown = useMemo(() => {
    const requests = rows.map((_, row) => cells.reduce((sum, column) => sum + (column[row] ?? 0), 0))
    const all = labels(rows.map(row => rowName(row.start)), phone ? 14 : 24, requests).sort((a, b) => a.row - b.row)
    const apart = differ(all.map(one => one.text))
    return all.map(({ row, text }, i) => ({ row, text, brief: middle(text, phone ? 26 : 36, apart[i]) }))
  }, [rows, cells, phone])
  return (
    <div class="labels" aria-hidden="true">
      {shown.map(({ row, text, brief }) => <span key={row} style={{ top: `min(${100 * row / rows.length}%, 100% - 14px)` }} title={text}>{text === '' ? '(start)' : brief}</span>)}
    </div>
  )
}

type Colour = readonly [number, number, number]

/** Color scales from zero to the maximum, for the light and dark themes. */
const scales: Record<'light' | 'dark', readonly Colour[]> = {
  light: [[246, 247, 249], [253, 216, 150], [240, 120, 70], [150, 25, 70]],
  dark: [[24, 27, 33], [92, 38, 100], [214, 82, 70], [255, 214, 120]],
}

function colour(scale: readonly Colour[], share: number): Colour {
  const at = Math.min(share, 0.9999) * (scale.length - 1)
  const low = scale[Math.floor(at)] as Colour, high = scale[Math.floor(at) + 1] as Colour
  const part = at - Math.floor(at)
  return [0, 1, 2].map(i => (low[i] as number) + part * ((high[i] as number) - (low[i] as number))) as unknown as Colour
}

/** dark reports whether the page is currently dark, whether through the selected theme or the system setting. */
function dark(): boolean {
  const back = getComputedStyle(document.body).backgroundColor.match(/\d+/g)?.map(Number) ?? [255]
  return (back[0] ?? 255) < 128
}

function Canvas({ rows, cells, most, cell, marked, moment, look, choose }: {
  rows: HeatRow[], cells: number[][], most: number, cell: Cell | undefined, marked: readonly number[], moment: number | undefined, look: (cell: Cell | undefined) => void, choose: (cell: Cell) => void
}) {
  const canvas = useRef<HTMLCanvasElement>(null)
  const width = cells.length, height = rows.length
  useEffect(() => {
    const draw = () => {
      const element = canvas.current
      const context = element?.getContext('2d')
      if (!element || !context) return
      const zoom = window.devicePixelRatio || 1
      const wide = element.width = Math.round(element.clientWidth * zoom), high = element.height = Math.round(element.clientHeight * zoom)
      const scale = scales[dark() ? 'dark' : 'light']
      for (let x = 0; x < width; x++) {
        for (let y = 0; y < height; y++) {
          const value = cells[x]?.[y] ?? 0
          const [r, g, b] = colour(scale, value > 0 ? 0.06 + 0.94 * Math.sqrt(value / most) : 0)
          context.fillStyle = `rgb(${r} ${g} ${b})`
          // Whole pixels, so that no gaps show between the cells.
          const left = Math.floor(x * wide / width), top = Math.floor(y * high / height)
          context.fillRect(left, top, Math.floor((x + 1) * wide / width) - left, Math.floor((y + 1) * high / height) - top)
        }
      }
      context.fillStyle = dark() ? 'rgb(255 255 255 / .35)' : 'rgb(20 30 50 / .35)'
      // If over a third of the rows start a shard, draw short ticks, because full lines would obscure the map.
      const length = rows.filter(row => row.border).length > rows.length / 3 ? 6 * zoom : wide
      rows.forEach((row, y) => { if (row.border && y > 0) context.fillRect(0, Math.round(y * high / height), length, Math.max(1, Math.round(zoom))) })
      context.strokeStyle = dark() ? '#fff' : '#14161a'
      context.lineWidth = 1.5 * zoom
      if (marked.length > 0) {
        // Outline the selected keys with a thin line, and the selected time with a thick line.
        const top = Math.min(...marked) * high / height, tall = marked.length * high / height
        context.lineWidth = 0.75 * zoom
        context.strokeRect(0, top, wide, tall)
        context.lineWidth = 2.5 * zoom
        if (moment !== undefined && moment >= 0) context.strokeRect(moment * wide / width, top, wide / width, tall)
        context.lineWidth = 1.5 * zoom
      }
      if (cell) context.strokeRect(cell.column * wide / width, cell.row * high / height, wide / width, high / height)
    }
    draw()
    const watcher = new ResizeObserver(draw)
    if (canvas.current) watcher.observe(canvas.current)
    addEventListener(themeChanged, draw)
    return () => {
      watcher.disconnect()
      removeEventListener(themeChanged, draw)
    }
  }, [rows, cells, most, cell, marked, moment])
  const under = (event: MouseEvent): Cell => {
    const box = (event.currentTarget as HTMLElement).getBoundingClientRect()
    const within = (n: number, end: number) => Math.min(end - 1, Math.max(0, Math.floor(n * end)))
    return { column: within((event.clientX - box.left) / box.width, width), row: within((event.clientY - box.top) / box.height, height) }
  }
  const step = (event: KeyboardEvent) => {
    const way = { ArrowUp: [0, -1], ArrowDown: [0, 1], ArrowLeft: [-1, 0], ArrowRight: [1, 0] }[event.key]
    const at = cell ?? { column: width - 1, row: 0 }
    if (event.key === 'Enter' && cell) choose(cell)
    if (!way) return
    event.preventDefault()
    look({ column: Math.min(width - 1, Math.max(0, at.column + (way[0] as number))), row: Math.min(height - 1, Math.max(0, at.row + (way[1] as number))) })
  }
  return (
    <canvas ref={canvas} tabIndex={0} role="application" aria-label="Requests by key range and time. Use the arrow keys to move and Enter to select a range." onKeyDown={step}
      onMouseMove={event => { const to = under(event); if (to.column !== cell?.column || to.row !== cell.row) look(to) }} onMouseLeave={() => look(undefined)} onClick={event => choose(under(event))} />
  )
}
