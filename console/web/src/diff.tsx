import { useMemo } from 'preact/hooks'
import { structuredPatch } from 'diff'
import { decode, equal, type Bytes } from './bytes.ts'
import { dump, plain } from './values.ts'

/** most is the maximum combined length of the texts to diff. Larger inputs would freeze the browser. */
const most = 400_000

/** Difference compares two values in their most readable format. If that format hides the change, it compares their text or their bytes. */
export function Difference({ from, to }: { from: Bytes, to: Bytes }) {
  const texts = useMemo(() => {
    const readable = { from: from.length ? plain(from) : '', to: to.length ? plain(to) : '' }
    if (readable.from !== readable.to) return { ...readable, raw: false }
    const [old, now] = [decode(from), decode(to)]
    return old !== undefined && now !== undefined ? { from: old, to: now, raw: true } : { from: dump(from), to: dump(to), raw: true }
  }, [from, to])
  if (equal(from, to)) return <p class="faint">No differences.</p>
  return <>{texts.raw && <p class="faint">Only the formatting differs.</p>}<Lines from={texts.from} to={texts.to} /></>
}

/** context is the number of unchanged lines around each change. */
const context = 3

/** changedPart drops the lines that both texts begin and end with, except for the context. */
export function changedPart(from: string, to: string): [string, string] {
  const [old, now] = [from.split(/(?<=\n)/), to.split(/(?<=\n)/)]
  const shorter = Math.min(old.length, now.length)
  let head = 0, tail = 0
  while (head < shorter && old[head] === now[head]) head++
  while (head + tail < shorter && old.at(-1 - tail) === now.at(-1 - tail)) tail++
  const cut = (lines: string[]) => lines.slice(Math.max(0, head - context), lines.length - tail + context).join('')
  return [cut(old), cut(now)]
}

/** Lines shows a line diff. */
function Lines({ from, to }: { from: string, to: string }) {
  const hunks = useMemo(() => {
    const [old, now] = changedPart(from, to)
    if (old.length + now.length > most) return undefined
    return structuredPatch('', '', old, now, '', '', { context, timeout: 500 })?.hunks
  }, [from, to])
  if (!hunks) return <p class="faint">The changed lines are too large to compare.</p>
  // The remark on a missing final line break matters only if that is what changed.
  const endChanged = from !== '' && to !== '' && from.endsWith('\n') !== to.endsWith('\n')
  return (
    <div class="difference" role="region" aria-label="Differences" tabIndex={0}>
      {hunks.map((hunk, i) => (
        <pre key={i}>
          {hunk.lines.filter(line => endChanged || !line.startsWith('\\')).map((line, n) => (
            line[0] === '+' ? <ins key={n}>{line}</ins> : line[0] === '-' ? <del key={n}>{line}</del> : <span key={n}>{line}</span>
          ))}
        </pre>
      ))}
    </div>
  )
}
