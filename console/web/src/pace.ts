// Calculations for the request charts: axis scale, line paths and outlier detection.
import type { PaceLines, PaceMember } from './types.ts'

export interface Totals { requests: number, failed: number, p99: number }

/** totals averages a member's rates over the columns that have data. p99 is weighted by the request rate. */
export function totals(lines: PaceLines | undefined): Totals {
  const sum = { requests: 0, failed: 0, p99: 0 }
  const counted = (lines?.requests ?? []).filter(n => n >= 0).length
  lines?.requests?.forEach((n, i) => {
    if (n < 0) return
    sum.requests += n / counted
    sum.failed += (lines.failed?.[i] ?? 0) / counted
    sum.p99 += n * (lines.p99_micros?.[i] ?? 0) / counted
  })
  return { ...sum, p99: sum.requests > 0 ? sum.p99 / sum.requests : 0 }
}

/** Unlike is an outlier: a member whose value (`has`) is far above the next highest member's (`most`). */
export interface Unlike { member: PaceMember, what: keyof Totals, has: number, most: number }

/** The smallest differences worth reporting, in errors per second, microseconds and requests per second. */
const least: Totals = { failed: 0.05, p99: 1000, requests: 10 }

/** unlike finds the outlier among the members. It checks the error rate first, then latency, then the request rate. */
export function unlike(members: readonly PaceMember[]): Unlike | undefined {
  const all = members.map(member => ({ member, ...totals(member.lines) }))
  if (all.length < 2) return undefined
  for (const what of ['failed', 'p99', 'requests'] as const) {
    const [first, second] = [...all].sort((a, b) => b[what] - a[what])
    if (what === 'p99' && !second?.p99) continue // a member without requests has no latency to compare with
    if (first && second && first[what] >= 2 * second[what] + least[what]) return { member: first.member, what, has: first[what], most: second[what] }
  }
  return undefined
}

/** top returns the maximum of a chart's y-axis: a round number that is not below any value. */
export function top(values: readonly number[], atLeast: number): number {
  const most = Math.max(atLeast, ...values)
  const power = 10 ** Math.floor(Math.log10(most))
  return ([1, 2, 4, 6, 8, 10].find(n => n * power >= most * 0.9999) ?? 10) * power
}

/** path returns an SVG path for the values, 1 unit per column and 100 units high. Undefined values leave gaps. */
export function path(values: readonly (number | undefined)[], top: number): string {
  const y = (n: number) => (100 - 100 * n / top).toFixed(1)
  return values.map((n, i) => {
    if (n === undefined) return ''
    if (values[i - 1] !== undefined) return `L${i + 0.5} ${y(n)}`
    // Draw an isolated point as a short horizontal line.
    return values[i + 1] === undefined ? `M${i} ${y(n)}H${i + 1}` : `M${i + 0.5} ${y(n)}`
  }).join('')
}

/** begin returns the first column to show. It skips leading columns without data, but keeps at least `fewest`. */
export function begin(lines: PaceLines | undefined, fewest: number): number {
  const all = lines?.requests ?? []
  const first = all.findIndex(n => n >= 0)
  return Math.max(0, Math.min(first < 0 ? 0 : first, all.length - fewest))
}
