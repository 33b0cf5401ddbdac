// Decodes the protobuf objects that the Kubernetes API server stores, using the field names in kubernetes.json.
import { decode, encode, equal, toBase64, type Bytes } from './bytes.ts'

type Field = [name: string, kind: string, type?: number]

/** Schema is the format of kubernetes.json, which console/kubernetes generates. */
export interface Schema { objects: Record<string, number>, types: Record<string, Field>[] }

const magic = encode('k8s\0')

export function isKubernetes(value: Bytes): boolean {
  return equal(value.slice(0, magic.length), magic)
}

/** deepest is the maximum nesting depth of messages. */
const deepest = 64

class Reader {
  private at = 0
  private readonly bytes: Bytes
  constructor(bytes: Bytes) { this.bytes = bytes }

  get more(): boolean { return this.at < this.bytes.length }

  varint(): bigint {
    let value = 0n
    for (let shift = 0n; shift < 70n; shift += 7n) {
      const byte = this.bytes[this.at++]
      if (byte === undefined) break
      value |= BigInt(byte & 0x7f) << shift
      if (byte < 0x80) return BigInt.asIntN(64, value)
    }
    throw new Error('a number does not end')
  }

  take(size: number): Bytes {
    if (size < 0 || this.at + size > this.bytes.length) throw new Error('a field is longer than its message')
    this.at += size
    return this.bytes.slice(this.at - size, this.at)
  }
}

type Raw = bigint | Bytes

/** fields parses a message into a map from each field number to all values of that field. */
function fields(message: Bytes): Map<number, Raw[]> {
  const found = new Map<number, Raw[]>()
  const reader = new Reader(message)
  while (reader.more) {
    const tag = Number(reader.varint())
    const number = Math.floor(tag / 8)
    let value: Raw
    switch (tag % 8) {
      case 0: value = reader.varint(); break
      case 1: value = reader.take(8); break
      case 2: value = reader.take(Number(reader.varint())); break
      case 5: value = reader.take(4); break
      default: throw new Error('this is no protobuf')
    }
    found.set(number, [...found.get(number) ?? [], value])
  }
  return found
}

function bytes(value: Raw | undefined): Bytes {
  if (value === undefined) return new Uint8Array()
  if (typeof value === 'bigint') throw new Error('a number where bytes belong')
  return value
}

function integer(value: Raw | undefined): bigint {
  if (value === undefined) return 0n
  if (typeof value !== 'bigint') throw new Error('bytes where a number belongs')
  return value
}

function text(value: Raw | undefined): string {
  return decode(bytes(value)) ?? toBase64(bytes(value))
}

function number(value: bigint): number | bigint {
  return Number.isSafeInteger(Number(value)) ? Number(value) : value
}

/** time formats a timestamp (seconds and nanoseconds) as Kubernetes does. The zero time is null. */
function time(message: Map<number, Raw[]>): string | null {
  const seconds = integer(message.get(1)?.[0]), nanos = integer(message.get(2)?.[0])
  if (seconds === 0n && nanos === 0n) return null
  const date = new Date(Number(seconds) * 1000)
  if (Number.isNaN(date.getTime())) return `${seconds} s`
  const whole = date.toISOString().slice(0, 19)
  return nanos === 0n ? whole + 'Z' : `${whole}.${(nanos / 1000n).toString().padStart(6, '0')}Z`
}

function value(schema: Schema, kind: string, type: number | undefined, raw: Raw | undefined, depth: number): unknown {
  const message = () => fields(bytes(raw))
  switch (kind) {
    case 'string': return text(raw)
    case 'bytes': return toBase64(bytes(raw))
    case 'bool': return integer(raw) !== 0n
    case 'int': return number(integer(raw))
    case 'double': {
      const eight = bytes(raw)
      return eight.length === 8 ? new DataView(eight.buffer, eight.byteOffset).getFloat64(0, true) : 0
    }
    case 'time': return time(message())
    case 'duration': return `${Number(integer(message().get(1)?.[0])) / 1e9}s`
    case 'quantity': return text(message().get(1)?.[0])
    case 'either': {
      const either = message()
      return integer(either.get(1)?.[0]) === 1n ? text(either.get(3)?.[0]) : number(integer(either.get(2)?.[0]))
    }
    case 'raw': {
      const inner = text(message().get(1)?.[0])
      try {
        return JSON.parse(inner) as unknown
      } catch {
        return inner
      }
    }
    case 'list': return object(schema, type, bytes(raw), depth)['items'] ?? []
    default: return object(schema, type, bytes(raw), depth)
  }
}

/** object decodes a message. Fields that are not in the schema are named by their field number. */
function object(schema: Schema, type: number | undefined, message: Bytes, depth: number): Record<string, unknown> {
  const known = schema.types[type ?? -1]
  if (!known || depth > deepest) throw new Error('the schema is not that of the object')
  const out: [string, unknown][] = []
  const found = fields(message)
  for (const [at, raws] of [...found].sort(([a], [b]) => a - b)) {
    const field = known[at]
    if (!field) {
      out.push([`(field ${at})`, raws.map(raw => typeof raw === 'bigint' ? number(raw) : toBase64(raw))])
      continue
    }
    const [name, written, inner] = field
    const kind = written.replace(/\?$/, '')
    if (kind.startsWith('*')) {
      out.push([name, raws.map(raw => value(schema, kind.slice(1), inner, raw, depth + 1))])
    } else if (kind.startsWith('{}')) {
      out.push([name, Object.fromEntries(raws.map(raw => {
        const entry = fields(bytes(raw))
        return [text(entry.get(1)?.[0]), value(schema, kind.slice(2), inner, entry.get(2)?.[0], depth + 1)]
      }))])
    } else {
      const one = value(schema, kind, inner, raws.at(-1), depth + 1)
      if (name && (one === null || (kind !== written && (one === '' || one === 0 || one === false)))) continue
      if (name) out.push([name, one])
      else out.push(...Object.entries(one as object))
    }
  }
  return Object.fromEntries(out)
}

/** read decodes the object in a stored value. It returns undefined if the object's kind is not in the schema. */
export function read(schema: Schema, stored: Bytes): Record<string, unknown> | undefined {
  const outside = fields(stored.slice(magic.length))
  const about = fields(bytes(outside.get(1)?.[0]))
  const apiVersion = text(about.get(1)?.[0]), kind = text(about.get(2)?.[0])
  const name = `${apiVersion} ${kind}`
  const type = Object.hasOwn(schema.objects, name) ? schema.objects[name] : undefined
  if (type === undefined) return undefined
  return { apiVersion, kind, ...object(schema, type, bytes(outside.get(2)?.[0]), 0) }
}

let schema: Schema | undefined

/** prepare fetches the schema the first time a value needs it. Without the schema, values are shown as hex. */
export async function prepare(stored: Bytes): Promise<void> {
  if (schema || !isKubernetes(stored)) return
  try {
    const response = await fetch(new URL('kubernetes.json', document.baseURI))
    if (response.ok) schema = await response.json() as Schema
  } catch {
    // The member is unreachable. The fetch is retried for the next value.
  }
}

/** understood returns the Kubernetes object in a value, or undefined if it cannot be decoded. */
export function understood(stored: Bytes): Record<string, unknown> | undefined {
  if (!schema || !isKubernetes(stored)) return undefined
  try {
    return read(schema, stored)
  } catch {
    return undefined
  }
}
