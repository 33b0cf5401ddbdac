import assert from 'node:assert/strict'
import { test } from 'node:test'
import { load } from '../src/load.ts'
import type { MemberStatus } from '../src/types.ts'

const member = (id: string, seconds: number, requests: number, fast: number, cpu = 0): MemberStatus => ({
  member_id: id, up: true, report: { work: {
    at_micros: String(seconds * 1e6), requests: String(requests), failed: '0', cpu_micros: String(cpu * 1e6), cpus: 2,
    durations: [{ micros: '100', requests: String(fast) }, { micros: '200', requests: String(requests) }, { requests: String(requests) }],
  } },
})

test('rates and latencies are computed from the difference between two reports', () => {
  const found = load([member('1', 10, 1000, 1000, 1), member('2', 5, 0, 0)], [member('1', 20, 2000, 1500, 3), member('2', 15, 1000, 500)])
  assert.ok(found)
  assert.equal(found.requests, 200)
  assert.equal(found.failed, 0)
  assert.equal(found.cpu, 0.05)
  assert.equal(found.median, 100)
  assert.equal(found.slow && Math.round(found.slow), 198)
})

test('a member that restarted, is new or runs an older release is ignored', () => {
  assert.equal(load([member('1', 10, 1000, 1000)], [member('1', 1, 5, 5)]), undefined)
  assert.equal(load([member('1', 1, 1000, 1000)], [member('1', 10, 5, 5)]), undefined, 'restarted, and up for longer than before')
  assert.equal(load([], [member('1', 1, 5, 5)]), undefined)
  assert.equal(load([{ member_id: '1' }], [{ member_id: '1', report: {} }]), undefined)
  assert.equal(load([member('1', 1, 0, 0)], [member('1', 2, 0, 0)])?.median, undefined)
})
