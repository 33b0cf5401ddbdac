import assert from 'node:assert/strict'
import { test } from 'node:test'
import { backupsOf, bounds, newestPoint } from '../src/backup.ts'
import type { BackupReport } from '../src/types.ts'

function states(...reports: (BackupReport | undefined)[]): string[] {
  return backupsOf('', reports.map((backup, i) => ({ name: `m${i}`, reported: true, backup }))).map(one => `${one.state} ${one.writer}`.trim())
}

test('the member that is least behind decides the state', () => {
  const good = { target: 'file:///b', writing: true, base_revision: '5' }
  const stuck = { ...good, behind_seconds: '90' }
  assert.deepEqual(states(undefined), ['no backup'])
  assert.deepEqual(states({ target: 'file:///b' }), ['starting'])
  assert.deepEqual(states(stuck, good), ['healthy m1'])
  assert.deepEqual(states(stuck, { target: 'file:///b' }), ['failing m0'])
  assert.deepEqual(states({ ...good, problem: 'files were removed' }), ['failing m0'])
  assert.deepEqual(states({ ...good, also_included: { ...stuck, included: true } }), ['failing m0', 'healthy m0'])
  assert.equal(backupsOf('a', [{ name: 'm', reported: false, backup: undefined }])[0]?.state, 'unknown')
})

test('an error, lost quorum or the host’s error makes a backup fail at once', () => {
  const good = { writing: true, base_revision: '5', included: true }
  assert.deepEqual(states({ ...good, error: 'no directory' }), ['failing m0'])
  for (const circumstances of [{ quorumLost: true }, { hostError: 'no directory' }]) {
    assert.equal(backupsOf('a', [{ name: 'm', reported: true, backup: good }], circumstances)[0]?.state, 'failing')
  }
})

test('both ends of a window can be restored as shown', () => {
  assert.deepEqual(bounds({ from_ms: '1001', to_ms: '5999' }).map(Number), [2000, 5000])
  assert.equal(newestPoint({ from_ms: '1001', to_ms: '5999' }), '--at 1970-01-01T00:00:05Z')
  assert.equal(newestPoint({ from_ms: '1001', to_ms: '1999', to_revision: '7' }), '--rev 7')
})

test('unreadable storage is not reported as empty', () => {
  const problem = (backup: BackupReport) => backupsOf('', [{ name: 'm', reported: true, backup }])[0]?.problem
  assert.equal(problem({ writing: true, error: 'timeout' }), 'The backup storage cannot be read: timeout')
  assert.equal(problem({ writing: true, error: 'timeout', line: 'a-0000' }), 'The backup has no snapshot: timeout')
})
