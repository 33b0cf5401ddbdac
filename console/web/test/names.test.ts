import assert from 'node:assert/strict'
import { test } from 'node:test'
import { allMembers, beingRemoved } from '../src/names.tsx'
import type { Status } from '../src/types.ts'

test('the members include those that are being removed', () => {
  const status: Status = {
    members: [{ member_id: '3', name: 'm10' }, { member_id: '1', name: 'm1' }],
    // An older member reports a removal without a status.
    removals: [{ member_id: '2', name: 'm2', status: { member_id: '2', name: 'm2' } }, { member_id: '4', name: 'm4' }],
  }
  assert.deepEqual(allMembers(status).map(one => [one.name, beingRemoved(status, one)]), [['m1', false], ['m2', true], ['m10', false]])
  assert.deepEqual(allMembers(undefined), [])
})
