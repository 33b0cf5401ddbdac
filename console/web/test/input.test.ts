import assert from 'node:assert/strict'
import { test } from 'node:test'
import { count } from '../src/format.ts'
import { exactSize, readBackupTarget, readDuration, readNumber, readSize } from '../src/input.ts'

test('numbers are read as the console prints them', () => {
  for (const number of ['0', '999', '1234567', '9223372036854775807']) assert.equal(readNumber(` ${count(number)} `), number)
  for (const text of ['', '1,5', '0,001', '1.000', '-1', '1e3', '1 2', '9223372036854775808']) assert.equal(readNumber(text), undefined, text)
})

test('durations must be whole numbers of their unit', () => {
  assert.deepEqual(['1d', '10 min', '3,600', '1ms', 'd'].map(text => readDuration(text, 's')), ['86400', '600', '3600', undefined, undefined])
  assert.deepEqual(['2w', '48h', '30', '36h'].map(text => readDuration(text, 'd')), ['14', '2', '30', undefined])
})

test('sizes need a unit, and are shown without rounding', () => {
  assert.deepEqual(['0', '1.5 GiB', '2MB', '7B', '2', '1,5GiB', '1Mb', '0.1B'].map(readSize), ['0', '1610612736', '2000000', '7', undefined, undefined, undefined, undefined])
  assert.deepEqual(['0', '1610612736', '2000001'].map(exactSize), ['0', '1536MiB', '2000001B'])
})

test('a path is a backup target', () => {
  assert.deepEqual([' /mnt/a b#1 ', 's3://b/p?region=x'].map(readBackupTarget), ['file:///mnt/a%20b%231', 's3://b/p?region=x'])
})
