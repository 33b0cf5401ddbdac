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
