// Keys and values are bytes. They are always displayed as plain text, so their content is never interpreted.

export type Bytes = Uint8Array<ArrayBuffer>

const encoder = new TextEncoder()
const strict = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true })

export function encode(text: string): Bytes {
  return encoder.encode(text)
}

/** decode returns the bytes as a string, or undefined if they are not valid UTF-8. */
export function decode(bytes: Bytes): string | undefined {
  try {
    return strict.decode(bytes)
  } catch {
    return undefined
  }
}

export function fromBase64(text: string | undefined): Bytes {
  const binary = atob(text ?? '')
  const bytes = new Uint8Array(binary.length)
  for (let i = 0; i < binary.length; i++) bytes[i] = binary.charCodeAt(i)
  return bytes
}

export function toBase64(bytes: Bytes): string {
  let binary = ''
  for (let at = 0; at < bytes.length; at += 0x8000) {
    binary += String.fromCharCode(...bytes.subarray(at, at + 0x8000))
  }
  return btoa(binary)
}

export function equal(a: Bytes, b: Bytes): boolean {
  return a.length === b.length && a.every((byte, i) => byte === b[i])
}

/** compare orders byte strings lexicographically, as the store does. */
export function compare(a: Bytes, b: Bytes): number {
  for (let i = 0; i < a.length && i < b.length; i++) {
    if (a[i] !== b[i]) return (a[i] as number) - (b[i] as number)
  }
  return a.length - b.length
}

/** after returns the exclusive range end for a prefix. A single zero byte means the end of the keyspace. */
export function after(prefix: Bytes): Bytes {
  for (let i = prefix.length - 1; i >= 0; i--) {
    const byte = prefix[i] as number
    if (byte < 0xff) {
      const end = prefix.slice(0, i + 1)
      end[i] = byte + 1
      return end
    }
  }
  return new Uint8Array(1)
}

/** next returns the key that sorts immediately after the given key. */
export function next(key: Bytes): Bytes {
  const end = new Uint8Array(key.length + 1)
  end.set(key)
  return end
}

const short: Record<string, string> = {
  '\x07': '\\a', '\b': '\\b', '\f': '\\f', '\n': '\\n', '\r': '\\r', '\t': '\\t', '\v': '\\v', '\\': '\\\\', '"': '\\"',
}

/** unprintable matches characters that are invisible or that change the direction of the surrounding text. */
const unprintable = /[\p{C}\p{Zl}\p{Zp}]|(?! )\p{Zs}/u

function hex(code: number, digits: number): string {
  return code.toString(16).padStart(digits, '0')
}

function quoteCharacter(character: string): string {
  const known = short[character]
  if (known !== undefined) return known
  if (!unprintable.test(character)) return character
  const code = character.codePointAt(0) as number
  if (code < 0x80) return '\\x' + hex(code, 2)
  return code > 0xffff ? '\\U' + hex(code, 8) : '\\u' + hex(code, 4)
}

/** quote formats bytes as a Go string literal, as kvctl does. */
export function quote(bytes: Bytes): string {
  const text = decode(bytes)
  if (text !== undefined) return '"' + Array.from(text, quoteCharacter).join('') + '"'
  let out = ''
  for (let at = 0; at < bytes.length;) {
    const size = characterSize(bytes, at)
    if (size === 0) {
      out += '\\x' + hex(bytes[at] as number, 2)
      at++
    } else {
      out += quoteCharacter(decode(bytes.slice(at, at + size)) as string)
      at += size
    }
  }
  return '"' + out + '"'
}

/** characterSize returns the length in bytes of the UTF-8 character at an offset, or 0 if it is invalid. */
function characterSize(bytes: Bytes, at: number): number {
  for (let size = 1; size <= 4 && at + size <= bytes.length; size++) {
    if (decode(bytes.slice(at, at + size)) !== undefined) return size
  }
  return 0
}

/** show formats a key for display, quoting it if necessary. read() parses the result. */
export function show(key: Bytes): string {
  const text = decode(key)
  if (text === undefined || text === '' || text[0] === '"' || text[0] === '(' || text.trim() !== text || unprintable.test(text)) return quote(key)
  return text
}

/** printable escapes the unprintable characters in a string, including line breaks. */
export function printable(text: string): string {
  return unprintable.test(text) ? Array.from(text, c => unprintable.test(c) ? quoteCharacter(c) : c).join('') : text
}

const escapes: Record<string, number> = { a: 7, b: 8, f: 12, n: 10, r: 13, t: 9, v: 11, '\\': 92, '"': 34 }

/** read parses a key in the format of show(): a double-quoted Go string literal, or plain text. */
export function read(text: string): Bytes {
  if (!text.startsWith('"')) return encode(text)
  const out: number[] = []
  const wrong = new Error('A key that begins with a double quote must be a complete Go string, such as "a\\x00b".')
  let at = 1
  for (;;) {
    const character = String.fromCodePoint(text.codePointAt(at) ?? 10)
    if (character === '\n') throw wrong
    at += character.length
    if (character === '"') break
    if (character !== '\\') {
      out.push(...encode(character))
      continue
    }
    const kind = text[at] ?? ''
    at++
    const known = escapes[kind]
    const digits = { x: 2, u: 4, U: 8 }[kind]
    if (known !== undefined) {
      out.push(known)
    } else if (digits !== undefined) {
      const number = text.slice(at, at + digits)
      if (!/^[0-9a-fA-F]+$/.test(number) || number.length !== digits) throw wrong
      const code = parseInt(number, 16)
      if (kind === 'x') out.push(code)
      else if (code > 0x10ffff || (code >= 0xd800 && code < 0xe000)) throw wrong
      else out.push(...encode(String.fromCodePoint(code)))
      at += digits
    } else if (/^[0-3][0-7][0-7]$/.test(text.slice(at - 1, at + 2))) {
      out.push(parseInt(text.slice(at - 1, at + 2), 8))
      at += 2
    } else {
      throw wrong
    }
  }
  if (at !== text.length) throw wrong
  return new Uint8Array(out)
}
