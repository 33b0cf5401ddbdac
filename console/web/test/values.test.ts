import assert from 'node:assert/strict'
import { test } from 'node:test'
import { encode, type Bytes } from '../src/bytes.ts'
import { dump, fromHex, indent, shown, toHex } from '../src/values.ts'

test('the available formats depend on the content of a value', () => {
  const formats = (value: string | Bytes) => shown(typeof value === 'string' ? encode(value) : value).formats
  assert.deepEqual(formats('{"a":1}'), ['json', 'yaml', 'text', 'hex'])
  assert.deepEqual(formats('{"a":'), ['text', 'hex'])
  assert.deepEqual(formats('12'), ['text', 'hex'])
  assert.deepEqual(formats('a\x1b[31m'), ['hex'])
  assert.deepEqual(formats(new Uint8Array([0xff])), ['hex'])
})

test('indent pretty-prints JSON without changing strings or numbers', () => {
  assert.equal(indent('{"n":12345678901234567890,"r":1.50,"e":{},"l":[ 1, "a,\\"{}"],"x":[]}'),
    '{\n  "n": 12345678901234567890,\n  "r": 1.50,\n  "e": {},\n  "l": [\n    1,\n    "a,\\"{}"\n  ],\n  "x": []\n}')
})

test('hex encoding round-trips, rejects odd lengths, and dumps like hexdump', () => {
  const value = new Uint8Array(40).map((_, i) => i * 6)
  assert.deepEqual(fromHex(toHex(value)), value)
  assert.throws(() => fromHex('abc'), /pairs/)
  assert.equal(dump(encode('kvd stores it all\x00')).split('\n')[1], '00000010  6c 00                                             l.')
})

test('YAML shows each number as it is stored', () => {
  const value = encode('{"a":0.12345678901234567890123,"b":[1e999,1.0,-0],"c":12345678901234567890,"d":7,"e":"1.0"}')
  assert.equal(shown(value).as('yaml'), 'a: 0.12345678901234567890123\nb:\n  - 1e999\n  - 1.0\n  - -0\nc: 12345678901234567890\nd: 7\ne: "1.0"\n')
})

test('every format that is offered for deeply nested JSON can be rendered', () => {
  for (const depth of [100, 2500, 100_000]) {
    const { formats, as } = shown(encode('['.repeat(depth) + ']'.repeat(depth)))
    assert.equal(formats.includes('yaml'), depth === 100)
    for (const format of formats) assert.ok(as(format))
  }
})
