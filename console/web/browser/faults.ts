// Tests that faults show within seconds. The harness waits for less than the minute after which lag alone would show them.
import assert from 'node:assert/strict'
import { mkdir, rename } from 'node:fs/promises'
import { test } from 'node:test'
import { press, shell, turn, visit } from './actions.ts'
import { does, picture, setting } from './harness.mjs'

test('every page warns of a frozen member, and pending requests end', async t => {
  const overview = await visit(t, '')
  const { page, dialog } = await visit(t, '#/keys?in=frozen')
  await overview.page.getByText('The cluster is healthy.').waitFor()
  await press(page, 'New key')
  await does('freeze/0')
  try {
    await press(dialog, 'Create')
    await overview.page.getByText('has not responded since').waitFor()
    await overview.page.getByText('The cluster’s current health is unknown.').waitFor()
    await picture(overview.page, 'frozen')
    await turn(overview.page, 'Space')
    await overview.page.getByRole('heading', { name: 'Space' }).waitFor()
    await overview.page.getByText('has not responded since').waitFor()
    await dialog.getByText('has not responded since').waitFor()
    await dialog.getByText('The change may have taken effect.').waitFor()
    await picture(page, 'frozen-dialog')
  } finally {
    await does('thaw/0')
  }
  await overview.page.getByText('has not responded since').waitFor({ state: 'detached' })

  // The event that ends the outage gives its length, not the length at its start.
  await turn(overview.page, 'Events')
  const ended = await overview.page.locator('.events li', { hasText: /ended: m1 is/ }).last().innerText()
  assert.doesNotMatch(ended, /, for \d+ second/)
  assert.match(ended, /it was reported for \d+s/)
})

test('an idle backup fails when its directory is gone, and when quorum is lost', async t => {
  const directory = setting('KVD_TEST_BACKUP') + '/a b'
  await mkdir(directory)
  const { page, dialog } = await visit(t, '#/backup')
  const state = (name: string) => page.locator('.badge').getByText(name, { exact: true }).waitFor()
  await press(page, 'Start a backup')
  await dialog.getByLabel('Target', { exact: true }).fill(directory)
  await press(dialog, 'Start')
  await dialog.getByText('The backup is starting.').waitFor()
  await press(dialog, 'Close')
  await state('healthy')

  await rename(directory, directory + ' moved')
  await state('failing')
  await picture(page, 'backup-failing')
  await assert.rejects(shell('kvctl backup status'), /the backup is failing/)
  await rename(directory + ' moved', directory)
  await state('healthy')

  await does('kill/1')
  await does('kill/2')
  await page.getByText('Quorum is lost, so nothing can be stored.').waitFor()
  await state('failing')
})
