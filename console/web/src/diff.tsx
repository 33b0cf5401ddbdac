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

/** Lines shows a line diff with three lines of context. */
function Lines({ from, to }: { from: string, to: string }) {
  const hunks = useMemo(() => {
    if (from.length + to.length > most) return undefined
    return structuredPatch('', '', from, to, '', '', { context: 3, timeout: 500 })?.hunks
  }, [from, to])
  if (!hunks) return <p class="faint">Too many differences to show.</p>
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
