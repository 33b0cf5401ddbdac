import assert from 'node:assert/strict'
import { test } from 'node:test'
import { after, compare, encode, equal, fromBase64, next, printable, quote, read, show, toBase64, type Bytes } from '../src/bytes.ts'

const bytes = (...all: number[]): Bytes => new Uint8Array(all)

test('keys are formatted as in kvctl and can be parsed back', () => {
  for (const [key, shown] of [
    [encode('/registry/pods/a b'), '/registry/pods/a b'],
    [encode('ключ-é'), 'ключ-é'],
    [encode(''), '""'],
    [encode(' x'), '" x"'],
    [encode('"q"'), '"\\"q\\""'],
    [encode('(start)'), '"(start)"'],
    [encode('a\x00b\x1b[31m\n\t\\'), '"a\\x00b\\x1b[31m\\n\\t\\\\"'],
    [bytes(0x61, 0xff, 0xc3, 0xa9, 0xc3), '"a\\xffé\\xc3"'],
    [encode('gnp\u202eexe.doc'), '"gnp\\u202eexe.doc"'],
    [encode('a\u00a0b\u200bc\ufeffd'), '"a\\u00a0b\\u200bc\\ufeffd"'],
    [encode('tag\u{e0041}'), '"tag\\U000e0041"'],
    [encode('<img src=x onerror=alert(1)>'), '<img src=x onerror=alert(1)>'],
  ] as const) {
    assert.equal(show(key), shown)
    assert.deepEqual(read(shown), key, shown)
    assert.deepEqual(read(quote(key)), key)
    assert.deepEqual(fromBase64(toBase64(key)), key)
  }
})

test('invalid Go string literals are rejected', () => {
  for (const text of ['"', '"a', '"a"b', '"\\"', '"\\x1"', '"\\xzz"', '"\\q"', '"\\ud800"', '"\\U00110000"', '"a\nb"']) {
    assert.throws(() => read(text), /Go string/, text)
  }
  assert.deepEqual(read('"\\101\\u00e9"'), encode('Aé'))
})

test('after returns the range end of a prefix, and next returns the following key', () => {
  assert.deepEqual(after(encode('a/')), encode('a0'))
  assert.deepEqual(after(bytes(0x61, 0xff, 0xff)), encode('b'))
  assert.deepEqual(after(bytes(0xff)), bytes(0))
  assert.deepEqual(after(bytes()), bytes(0))
  assert.deepEqual(next(encode('a')), encode('a\x00'))
})

test('bytes are ordered as in the store', () => {
  assert.ok(compare(encode('a'), encode('ab')) < 0)
  assert.ok(compare(bytes(0xff), encode('é')) > 0)
  assert.ok(equal(encode('a'), encode('a')) && !equal(encode('a'), encode('b')))
})

test('large values survive base64', () => {
  const large = new Uint8Array(300_000).map((_, i) => i * 7)
  assert.deepEqual(fromBase64(toBase64(large)), large)
})

test('printable escapes characters that would reorder or break the surrounding text', () => {
  assert.equal(printable('m1\u202e\n'), 'm1\\u202e\\n')
  assert.equal(printable('plain "text"'), 'plain "text"')
})
