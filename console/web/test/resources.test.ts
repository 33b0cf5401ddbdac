import assert from 'node:assert/strict'
import { test } from 'node:test'
import { addSample, line, peak, type Sample } from '../src/resources.ts'

function record(...points: [seconds: number, bytes?: number][]): Sample[] {
  return points.reduce<Sample[]>((samples, [seconds, bytes]) =>
    addSample(samples, 1000 * seconds, undefined, [{ member_id: '1', ...(bytes && { report: { store_bytes: String(bytes) } }) }]), [])
}

test('a line has gaps where the member was down or the page took no samples', () => {
  const samples = record([0, 10], [5, 20], [10], [15, 40], [100, 40])
  assert.equal(line(samples, '1', 'store', peak(samples, 'store')), 'M0.0 75.0h0L5.0 50.0M15.0 0.0h0M100.0 0.0h0')
  assert.equal(line(samples, '1', 'memory', 1), '', 'an older member reports no memory')
})

test('samples are dropped after 30 minutes, and when the clock is set back', () => {
  assert.deepEqual(record([0], [5], [1805], [20]).map(one => one.millis), [5000, 20_000])
})

test('the sync time is the mean since the previous report, and is missing when idle or after a restart', () => {
  const report = (syncs: number, micros: number) => [{ member_id: '1', report: { work: { syncs: String(syncs), sync_micros: String(micros) } } }]
  const means = [report(14, 9000), report(10, 1000), report(2, 300)].map(now => addSample([], 0, report(10, 1000), now)[0]?.members.get('1')?.sync)
  assert.deepEqual(means, [2000, undefined, undefined])
})
