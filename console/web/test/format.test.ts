import assert from 'node:assert/strict'
import { test } from 'node:test'
import { limitSize, count, id, many, rate, shortVersion, size, span } from '../src/format.ts'

test('counts, rates, sizes, durations and IDs are formatted for display', () => {
  assert.equal(count('1234567'), '1,234,567')
  assert.equal(many(1, 'key'), '1 key')
  assert.equal(many(2000, 'key'), '2,000 keys')
  assert.deepEqual([0, 0.04, 3.14159, 1234.5].map(rate), ['0', '<0.1', '3.1', '1,235'])
  assert.deepEqual(['-1', '0', '999', '1536', '999500', '9960000', '5368709120'].map(size), ['?', '0 B', '999 B', '1.5 kB', '1.0 MB', '10 MB', '5.4 GB'])
  assert.deepEqual(['0', '1023', '1536', '5368709120', 2 ** 70].map(limitSize), ['0 B', '1023 B', '1.5 KiB', '5.0 GiB', '1048576 PiB'])
  assert.deepEqual([0, 119, 120, 7200, 172800].map(span), ['0 s', '119 s', '2 min', '2 h', '2 days'])
  assert.deepEqual(['v0.9.0-20270102171308+5a2a197a', 'v1.0.0-rc.1'].map(shortVersion), ['v0.9.0+5a2a197a', 'v1.0.0-rc.1'])
  assert.equal(id('15392081838598032379'), 'd59ba8e1a7608bfb')
})
