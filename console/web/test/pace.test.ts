import assert from 'node:assert/strict'
import { test } from 'node:test'
import { begin, path, top, totals, unlike } from '../src/pace.ts'
import type { PaceMember } from '../src/types.ts'

const member = (name: string, requests: number, p99: number, failed = 0): PaceMember => ({
  member_id: name, name, lines: { requests: [-1, requests, requests], writes: [0, 0, 0], failed: [0, failed, failed], median_micros: [0, 1, 1], p99_micros: [0, p99, p99] },
})

test('rates are averaged over the columns that have data', () => {
  assert.deepEqual(totals(member('a', 100, 5000, 2).lines), { requests: 100, failed: 2, p99: 5000 })
  assert.deepEqual(totals(undefined), { requests: 0, failed: 0, p99: 0 })
})

test('unlike finds the outlier among the members', () => {
  const slow = member('slow', 90, 80_000), fast = member('fast', 100, 4000), third = member('third', 110, 5000)
  assert.equal(unlike([fast, third]), undefined)
  assert.deepEqual(unlike([fast, slow, third]), { member: slow, what: 'p99', has: 80_000, most: 5000 })
  const failing = member('failing', 100, 4000, 3)
  assert.equal(unlike([fast, slow, failing])?.member, failing, 'errors matter more')
  assert.equal(unlike([slow]), undefined, 'it has nobody to differ from')
  assert.equal(unlike([slow, member('unused', 0, 0)])?.what, 'requests', 'an unused member is not a fast one')
  assert.equal(unlike([fast, member('busy', 900, 4000)])?.what, 'requests')
  assert.equal(unlike([member('idle', 0.1, 300), member('a', 0.5, 900)]), undefined, 'next to nothing is not unlike nothing')
})

test('the y-axis of a chart ends at a round number', () => {
  assert.equal(top([3, 17], 1), 20)
  assert.equal(top([0], 1), 1)
  assert.equal(top([400], 1), 400)
  assert.equal(top([9001], 1), 10_000)
})

test('a line has gaps where there is no data', () => {
  assert.equal(path([undefined, 10, 0, undefined, 5], 10), 'M1.5 0.0L2.5 100.0M4 50.0H5')
})

test('leading columns without data are skipped, but a minimum number of columns is kept', () => {
  assert.equal(begin({ requests: [-1, -1, 1, 2, 3] }, 2), 2)
  assert.equal(begin({ requests: [-1, -1, -1, -1, 3] }, 3), 2)
  assert.equal(begin({ requests: [-1, -1] }, 10), 0)
})
