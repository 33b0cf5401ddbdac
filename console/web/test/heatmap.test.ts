import assert from 'node:assert/strict'
import { test } from 'node:test'
import { columnStart, differ, even, labels, middle, rowName } from '../src/heatmap.ts'

test('columns start at multiples of the step, and the newest column is never very short', () => {
  const at = (text: string) => new Date(`2026-01-01T${text}Z`)
  assert.deepEqual(columnStart(59, 60, 60, at('10:00:30')), at('10:00:00'))
  assert.deepEqual(columnStart(58, 60, 60, at('10:00:30')), at('09:59:00'))
  assert.deepEqual(columnStart(59, 60, 60, at('10:00:05')), at('09:59:00'))
  const picture = { column_seconds: 60, columns: [{ reads: [4], writes: [1] }, { reads: [2], writes: [0] }] }
  assert.deepEqual(even(picture, at('10:00:30')), [{ reads: [4], writes: [1] }, { reads: [4], writes: [0] }])
})

test('labels show key prefixes and mark the rows where a new directory starts', () => {
  const starts = ['', '/registry/events/a/x.1', '/registry/events/a/x.2', '/registry/events/b/x', '/registry/pods/', '/registry/pods/a/y', 'zoo']
  assert.deepEqual(new Map(labels(starts, 100).map(one => [one.row, one.text])).get(4), '/registry/pods/')
  assert.deepEqual(labels(starts, 3).sort((a, b) => a.row - b.row), [{ row: 1, text: '/registry/events/a/' }, { row: 6, text: 'zoo' }])
  assert.ok(labels(Array.from({ length: 96 }, (_, i) => `/registry/pods/default/web-${i}`), 24).length <= 24)
})

test('the hottest key is labeled with its full name', () => {
  const starts = ['', '\0', '/config/cart', '/config/cart\0', '/config/checkout', '/config/checkout\0', '/users/1', '/users/2'].map(key => rowName(btoa(key)))
  assert.deepEqual(labels(starts, 2, [0, 1, 20, 0, 90, 0, 1, 1]), [{ row: 4, text: '/config/checkout' }, { row: 0, text: '' }])
  assert.deepEqual(labels(starts, 8).map(one => one.row).sort(), [0, 2, 4, 6, 7])
})

test('a long name is shortened in the middle', () => {
  assert.equal(middle('/registry/pods/', 20), '/registry/pods/')
  const short = middle('/registry/pods/payments-production/ledger-5d8f9-x2x4k', 30)
  assert.equal([...short].length, 30)
  assert.ok(short.startsWith('/registry/pods/') && short.endsWith('-x2x4k'))
})

test('adjacent names that differ in the middle stay distinct when shortened', () => {
  const nodes = [1, 2, 3].map(n => `/registry/leases/kube-node-lease/ip-10-1-${n}7-4.eu-central-1.compute.internal`)
  const apart = differ(nodes)
  const short = nodes.map((node, i) => middle(node, 36, apart[i]))
  assert.equal(new Set(short).size, 3, short.join(' '))
  for (const one of short) {
    assert.ok([...one].length <= 36 && one.startsWith('/registry/'), one)
    assert.ok(one.includes('ip-10-1-'), one)
  }
})
