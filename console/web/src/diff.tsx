import { useMemo } from 'preact/hooks'
import { structuredPatch } from 'diff'

/** most is the maximum combined length of the texts to diff. Larger inputs would freeze the browser. */
const most = 400_000

/** Difference shows a line diff with three lines of context. */
export function Difference({ from, to }: { from: string, to: string }) {
  const hunks = useMemo(() => {
    if (from.length + to.length > most) return undefined
    return structuredPatch('', '', from, to, '', '', { context: 3, timeout: 500 })?.hunks
  }, [from, to])
  if (from === to) return <p class="faint">No differences.</p>
  if (!hunks) return <p class="faint">Too many differences to show.</p>
  return (
    <div class="difference" role="region" aria-label="Differences" tabIndex={0}>
      {hunks.map((hunk, i) => (
        <pre key={i}>
          {hunk.lines.filter(line => !line.startsWith('\\')).map((line, n) => (
            line[0] === '+' ? <ins key={n}>{line}</ins> : line[0] === '-' ? <del key={n}>{line}</del> : <span key={n}>{line}</span>
          ))}
        </pre>
      ))}
    </div>
  )
}
