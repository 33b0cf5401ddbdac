// The axes of the heat map: column start times and row labels.
import { fromBase64, show } from './bytes.ts'
import type { Heat } from './types.ts'

type Column = NonNullable<Heat['columns']>[number]

/**
 * columnStart returns the start time of a heat map column. Columns start at multiples of the step. The newest
 * column covers the current, partial step, and also the previous step while less than a sixth of the current
 * one has passed.
 */
export function columnStart(column: number, columns: number, seconds: number, at: Date): Date {
  const step = 1000 * seconds
  const past = at.getTime() % step
  const newest = at.getTime() - past - (past < step / 6 ? step : 0)
  return new Date(newest - (columns - 1 - column) * step)
}

/** even returns the columns with the newest one rescaled to requests per second over the time it actually covers. */
export function even(picture: Heat, at: Date): Column[] {
  const columns = picture.columns ?? [], seconds = picture.column_seconds ?? 60
  const part = (at.getTime() - columnStart(0, 1, seconds, at).getTime()) / 1000 / seconds
  return columns.map((column, i) => i < columns.length - 1 ? column : { reads: column.reads?.map(n => n / part) ?? [], writes: column.writes?.map(n => n / part) ?? [] })
}

/** alike returns the length of the common prefix of two strings. */
function alike(a: string, b: string): number {
  let same = 0
  while (same < a.length && a[same] === b[same]) same++
  return same
}

interface Label { row: number, text: string }

/**
 * rowName is the key at which a row starts. The row after a hot key starts at that key plus a zero
 * byte, and a read of all keys starts at a zero byte. Nobody has written those keys, so the byte is dropped.
 */
export function rowName(start: string | undefined): string {
  const key = fromBase64(start)
  const name = key.at(-1) === 0 ? key.slice(0, -1) : key
  return name.length ? show(name) : ''
}

/**
 * labels chooses at most `most` rows to label, given their names from rowName. Rows of a single hot
 * key come first, the busiest first. Then come the rows where a directory starts, the shallowest first.
 */
export function labels(starts: readonly string[], most: number, requests: readonly number[] = []): Label[] {
  const common = starts.filter(start => start !== '').reduce((all, start) => start.slice(0, alike(all, start)), starts.at(-1) ?? '').length
  const all = starts.flatMap((start, row) => {
    if (start === starts[row - 1]) return []
    if (start !== '' && start === starts[row + 1]) return [{ row, text: start, rank: -(requests[row] ?? 0) }]
    const same = alike(start, starts[row - 1] ?? '')
    const end = start.indexOf('/', Math.max(same, common, 1)) + 1
    // If the row shares a deeper directory with the next row, use that directory as the more specific label.
    const directory = start.slice(0, alike(start, starts[row + 1] ?? '')).lastIndexOf('/') + 1
    return [{ row, text: end === 0 ? start : start.slice(0, Math.max(end, directory)), rank: start === '' ? Infinity : start.slice(0, same).split('/').length }]
  })
  const apart = Math.ceil(starts.length / most)
  const chosen: Label[] = []
  for (const { row, text } of all.sort((a, b) => a.rank - b.rank || a.row - b.row)) {
    if (chosen.every(other => Math.abs(other.row - row) >= apart)) chosen.push({ row, text })
  }
  return chosen
}

/** differ returns, for each string, the length of the longest prefix that it shares with an adjacent string. */
export function differ(texts: readonly string[]): number[] {
  return texts.map((text, i) => Math.max(alike(text, texts[i - 1] ?? ''), alike(text, texts[i + 1] ?? '')))
}

/**
 * middle shortens a long name to `room` characters by eliding its middle, because adjacent names usually
 * differ at the end. `at` is the index where they differ. If that index would be elided, the text around it
 * is shown instead of the end.
 */
export function middle(text: string, room: number, at = 0): string {
  const letters = [...text]
  if (letters.length <= room) return text
  const part = (from: number, to: number) => letters.slice(from, to).join('')
  const head = Math.ceil(room * 0.6), tail = room - head - 1
  if (at < head || at >= letters.length - tail) return part(0, head) + '…' + part(letters.length - tail, letters.length)
  const short = Math.floor(room / 3), rest = room - short - 2
  // Start at the beginning of the path segment that differs, if it is close enough.
  const word = Math.max(letters.lastIndexOf('/', at - 1) + 1, at - Math.floor(rest / 2))
  return part(0, short) + '…' + part(word, word + rest) + '…'
}
