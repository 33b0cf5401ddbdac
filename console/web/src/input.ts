// Parses what the user types. Each function accepts the form in which the console prints such a value, ignores
// surrounding spaces, and returns undefined for invalid text.

const maxInt64 = 2n ** 63n - 1n

/** readNumber parses a whole number, with or without thousands separators, and returns its digits. */
export function readNumber(text: string): string | undefined {
  if (!/^(\d+|[1-9]\d{0,2}(,\d{3})+)$/.test(text.trim())) return undefined
  const number = BigInt(text.trim().replaceAll(',', ''))
  return number <= maxInt64 ? String(number) : undefined
}

const unitSeconds: Record<string, number> = { s: 1, m: 60, h: 3600, d: 86400, w: 604800 }

/** readDuration parses a duration such as "90s" or "2 days" as a whole number of units. A bare number counts units. */
export function readDuration(text: string, unit: 's' | 'd'): string | undefined {
  const [, number, name] = /^(\d+) *(s|seconds?|m|min|minutes?|h|hours?|d|days?|w|weeks?)$/.exec(text.trim()) ?? []
  if (!name) return readNumber(text)
  return readNumber(String(Number(number) * (unitSeconds[name.charAt(0)] as number) / (unitSeconds[unit] as number)))
}

const sizePrefixes = 'kmgtp'

/** readSize parses a size such as "1.5 GiB" or "500MB" as a number of bytes. Only 0 needs no unit. */
export function readSize(text: string): string | undefined {
  const [, number, prefix, binary] = /^(\d+(?:\.\d+)?) *(?:([kKMGTP])(i?))?B$/.exec(text.trim()) ?? []
  if (!number) return text.trim() === '0' ? '0' : undefined
  const bytes = Number(number) * (binary ? 1024 : 1000) ** (prefix ? sizePrefixes.indexOf(prefix.toLowerCase()) + 1 : 0)
  return bytes > 0 && bytes < 1 ? undefined : readNumber(String(Math.round(bytes)))
}

/** exactSize formats a number of bytes without rounding, in a form that both readSize and kvctl accept. */
export function exactSize(bytes: string): string {
  let number = BigInt(bytes), unit = 'B'
  if (number === 0n) return '0'
  for (const larger of ['KiB', 'MiB', 'GiB', 'TiB']) {
    if (number % 1024n !== 0n) break
    number /= 1024n
    unit = larger
  }
  return `${number}${unit}`
}

/** readBackupTarget turns an absolute path into a URL, as kvctl does. The member validates the result. */
export function readBackupTarget(text: string): string {
  const target = text.trim()
  return target.startsWith('/') ? 'file://' + target.split('/').map(encodeURIComponent).join('/') : target
}
