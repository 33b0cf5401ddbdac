import assert from 'node:assert/strict'
import { test } from 'node:test'
import { allMembers, beingRemoved, commandWith } from '../src/names.tsx'
import type { Status } from '../src/types.ts'

test('commands pass keys and names literally', () => {
  assert.equal(commandWith('kvctl del', 'a '), "kvctl del 'a '")
  assert.equal(commandWith('kvctl user grant-role', 'ada', '-x'), 'kvctl user grant-role -- ada -x')
  assert.equal(commandWith('kvctl del', new Uint8Array([97, 10, 255])), "kvctl del $'a\\x0a\\xff'")
  assert.equal(commandWith('kvctl del', 'a\0b'), '')
})

test('the members include those that are being removed', () => {
  const status: Status = {
    members: [{ member_id: '3', name: 'm10' }, { member_id: '1', name: 'm1' }],
    removals: [{ member_id: '2', name: 'm2', status: { member_id: '2', name: 'm2' } }],
  }
  assert.deepEqual(allMembers(status).map(one => [one.name, beingRemoved(status, one)]), [['m1', false], ['m2', true], ['m10', false]])
  assert.deepEqual(allMembers(undefined), [])
})
