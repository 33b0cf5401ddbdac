import assert from 'node:assert/strict'
import { test } from 'node:test'
import { changedPart } from '../src/diff.tsx'

test('a small change in a large value is reduced to its lines and their context', () => {
  const large = Array.from({ length: 100_000 }, (_, i) => `${i}\n`).join('')
  assert.deepEqual(changedPart(large, large.replace('\n77\n', '\nx\n')), ['74\n75\n76\n77\n78\n79\n80\n', '74\n75\n76\nx\n78\n79\n80\n'])
})

test('changedPart keeps repeated lines, empty texts and a changed final line break', () => {
  assert.deepEqual(changedPart('a\n'.repeat(9), 'a\n'.repeat(10)), ['a\n'.repeat(3), 'a\n'.repeat(4)])
  assert.deepEqual(changedPart('', 'a\nb'), ['', 'a\nb'])
  assert.deepEqual(changedPart('a\nb', 'a\nb\n'), ['a\nb', 'a\nb\n'])
})
