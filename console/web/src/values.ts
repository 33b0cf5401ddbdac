// Display formats for values. Formatting never alters the data: numbers keep all their digits.
import { stringify, type ScalarTag } from 'yaml'
import { decode, type Bytes } from './bytes.ts'
import { understood } from './kubernetes.ts'

export type Format = 'text' | 'json' | 'yaml' | 'hex'

export const formatNames: Record<Format, string> = { text: 'Text', json: 'JSON', yaml: 'YAML', hex: 'Hex' }

/** Shown lists the formats in which a value can be displayed, most readable first, and renders each of them. */
export interface Shown {
  formats: Format[]
  as: (format: Format) => string
}

/** control matches control characters, which mark a value as binary even if it is valid UTF-8. */
const control = /[\0-\x08\x0e-\x1f\x7f]/

export function shown(value: Bytes): Shown {
  const object = understood(value)
  if (object) {
    return {
      formats: ['yaml', 'json', 'hex'],
      as: format => format === 'yaml' ? yaml(object) : format === 'json' ? indent(written(object)) : dump(value),
    }
  }
  const text = decode(value)
  const formats: Format[] = []
  const json = text !== undefined && /^\s*[[{]/.test(text) ? parse(text) : undefined
  if (json !== undefined && fitsDepth(json.value, maxDepth)) formats.push('json', 'yaml')
  if (text !== undefined && !control.test(text)) formats.push('text')
  formats.push('hex')
  return {
    formats,
    as: format => {
      switch (format) {
        case 'json': return indent(text ?? '')
        case 'yaml': return yaml(json?.value)
        case 'text': return text ?? ''
        case 'hex': return dump(value)
      }
    },
  }
}

/** maxDepth limits the nesting of a formatted value. Deeper values would overflow the stack of the YAML writer. */
const maxDepth = 100

function fitsDepth(value: unknown, depth: number): boolean {
  return typeof value !== 'object' || value === null || value instanceof Digits || (depth > 0 && Object.values(value).every(one => fitsDepth(one, depth - 1)))
}

/** Digits is a JSON number that a JavaScript number would round, or print differently. */
class Digits {
  readonly source: string
  constructor(source: string) {
    this.source = source
  }
}

const digitsTag: ScalarTag = {
  tag: 'tag:yaml.org,2002:float', default: true, identify: value => value instanceof Digits,
  resolve: source => new Digits(source), stringify: ({ value }) => (value as Digits).source,
}

function yaml(value: unknown): string {
  return stringify(value, { lineWidth: 0, aliasDuplicateObjects: false, customTags: [digitsTag] })
}

/** written serializes a value as JSON, keeping all digits of bigints. */
function written(value: unknown): string {
  if (typeof value === 'bigint') return value.toString()
  if (Array.isArray(value)) return `[${value.map(written).join(',')}]`
  if (typeof value !== 'object' || value === null) return JSON.stringify(value) ?? 'null'
  return `{${Object.entries(value).map(([name, one]) => `${JSON.stringify(name)}:${written(one)}`).join(',')}}`
}

/** plain renders a value in its most readable format. */
export function plain(value: Bytes): string {
  const forms = shown(value)
  return forms.as(forms.formats[0] as Format)
}

type Reviver = (this: unknown, key: string, value: unknown, context?: { source?: string }) => unknown

/**
 * parse parses JSON, or returns undefined if it is invalid. Numbers keep their digits if the browser
 * passes their source text to the reviver.
 */
export function parse(text: string): { value: unknown } | undefined {
  const whole: Reviver = (_, value, context) =>
    typeof value === 'number' && context?.source && context.source !== String(value) ? new Digits(context.source) : value
  try {
    return { value: JSON.parse(text, whole) as unknown }
  } catch {
    return undefined
  }
}

/** indent pretty-prints JSON without changing any string or number. */
export function indent(text: string): string {
  const tokens = text.match(/"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s{}[\],:"]+/g) ?? []
  let out = '', depth = 0
  const line = () => '\n' + '  '.repeat(depth)
  tokens.forEach((token, i) => {
    const before = tokens[i - 1]
    switch (token) {
      case '{':
      case '[':
        out += token
        depth++
        if (tokens[i + 1] !== '}' && tokens[i + 1] !== ']') out += line()
        break
      case '}':
      case ']':
        depth--
        out += before === '{' || before === '[' ? token : line() + token
        break
      case ',':
        out += ',' + line()
        break
      case ':':
        out += ': '
        break
      default:
        out += token
    }
  })
  return out
}

/** dump formats bytes like hexdump -C. */
export function dump(value: Bytes): string {
  const lines: string[] = []
  for (let at = 0; at < value.length; at += 16) {
    const row = [...value.subarray(at, at + 16)]
    const digits = row.map(byte => byte.toString(16).padStart(2, '0'))
    const text = row.map(byte => byte >= 0x20 && byte < 0x7f ? String.fromCharCode(byte) : '.').join('')
    lines.push(`${at.toString(16).padStart(8, '0')}  ${digits.slice(0, 8).join(' ').padEnd(23)}  ${digits.slice(8).join(' ').padEnd(23)}  ${text}`)
  }
  return lines.join('\n')
}

/** fromHex parses pairs of hexadecimal digits, ignoring whitespace. */
export function fromHex(text: string): Bytes {
  const digits = text.replace(/\s+/g, '')
  if (!/^(?:[0-9a-fA-F]{2})*$/.test(digits)) throw new Error('Enter pairs of hexadecimal digits (0 to f).')
  return new Uint8Array((digits.match(/../g) ?? []).map(pair => parseInt(pair, 16)))
}

export function toHex(value: Bytes): string {
  const pairs = Array.from(value, byte => byte.toString(16).padStart(2, '0'))
  const lines: string[] = []
  for (let at = 0; at < pairs.length; at += 32) lines.push(pairs.slice(at, at + 32).join(' '))
  return lines.join('\n')
}
