// Formats numbers and times for display, in English and in the viewer's time zone.

const whole = new Intl.NumberFormat('en', { maximumFractionDigits: 0 })
const small = new Intl.NumberFormat('en', { maximumFractionDigits: 1 })

export function count(n: number | string | undefined): string {
  return whole.format(typeof n === 'string' && /^\d+$/.test(n) ? BigInt(n) : Number(n ?? 0))
}

/** many formats a count with the singular or plural noun. */
export function many(n: number, one: string, more = one + 's'): string {
  return `${whole.format(n)} ${n === 1 ? one : more}`
}

/** rate formats a per-second rate. */
export function rate(n: number | undefined): string {
  if (!n) return '0'
  if (n < 0.1) return '<0.1'
  return n < 10 ? small.format(n) : whole.format(n)
}

/** size formats a measured size in decimal units, as kvctl and etcdctl do. */
export function size(bytes: number | string | undefined): string {
  let n = Number(bytes ?? 0)
  if (n < 0) return '?'
  if (n < 999.5) return `${n.toFixed(0)} B`
  for (const unit of ['kB', 'MB', 'GB', 'TB', 'PB']) {
    n /= 1000
    if (n < 999.5 || unit === 'PB') return `${n < 9.95 ? n.toFixed(1) : n.toFixed(0)} ${unit}`
  }
  return ''
}

/** limitSize formats a quota or a rate limit in the binary units in which it is set, as kvctl does. */
export function limitSize(bytes: number | string | undefined): string {
  let n = Number(bytes ?? 0)
  if (n < 1024) return `${n} B`
  for (const unit of ['KiB', 'MiB', 'GiB', 'TiB', 'PiB']) {
    n /= 1024
    if (n < 1024 || unit === 'PiB') return `${n < 10 ? n.toFixed(1) : n.toFixed(0)} ${unit}`
  }
  return ''
}

/** span formats a duration in the largest unit for which the value is at least 2. */
export function span(seconds: number | string | undefined): string {
  const s = Number(seconds ?? 0)
  for (const [length, unit] of [[86400, 'days'], [3600, 'h'], [60, 'min']] as const) {
    if (s >= 2 * length) return `${Math.floor(s / length)} ${unit}`
  }
  return `${Math.round(s)} s`
}

/** id formats a member ID in hexadecimal, as kvctl does. */
export function id(member: string | undefined): string {
  return BigInt(member ?? '0').toString(16)
}

export function clock(at: Date): string {
  return at.toLocaleTimeString([], { hour: '2-digit', minute: '2-digit', second: '2-digit' })
}

/** moment formats a time with its date and time zone. */
export function moment(at: Date): string {
  return at.toLocaleString([], { dateStyle: 'medium', timeStyle: 'long' })
}

/** localInput formats a time as the value of a datetime-local input. */
export function localInput(at: Date): string {
  return new Date(at.getTime() - 60_000 * at.getTimezoneOffset()).toISOString().slice(0, 19)
}

/** brief formats a short duration, such as a request's latency. */
export function brief(micros: number | string | undefined): string {
  const n = Number(micros ?? 0)
  if (n < 1000) return `${Math.round(n)} µs`
  if (n < 1e6) return `${small.format(n / 1000)} ms`
  return `${small.format(n / 1e6)} s`
}

export function percent(share: number): string {
  return `${Math.round(100 * share)}%`
}

/** spans maps the selectable time ranges, in seconds, to their labels. */
export const spans = { 600: 'Last 10 minutes', 3600: 'Last hour', 21600: 'Last 6 hours', 86400: 'Last day', 604800: 'Last week', 1209600: 'Last 2 weeks' } as const

/** shortVersion removes the commit time from the version of an untagged build, so that it fits into a table. */
export function shortVersion(version: string): string {
  return version.replace(/-\d{14}\+/, '+')
}
