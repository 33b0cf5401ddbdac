// Tests an encrypted backup to an S3 server.
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { press, previewed, shell, visit } from './actions.ts'
import { picture, setting } from './harness.mjs'

test('an encrypted backup to S3 starts, stops, and restores with the command on the page', async t => {
  const directory = setting('KVD_TEST_DIRECTORY')
  await shell('kvctl put early secret')
  const { page, dialog } = await visit(t, '#/backup')
  await press(page, 'Start a backup')
  await dialog.getByLabel('Target', { exact: true }).fill(setting('KVD_TEST_BACKUP'))
  await dialog.getByLabel('Public key').fill('age1typo')
  await press(dialog, 'Start')
  await dialog.getByRole('alert').waitFor()
  await dialog.getByLabel('Public key').fill(setting('KVD_TEST_PUBLIC_KEY'))
  await press(dialog, 'Start')
  await dialog.getByText('The backup is starting.').waitFor()
  await press(dialog, 'Close')
  await page.getByText('healthy', { exact: true }).waitFor()
  await page.getByText('for 1 public key').waitFor()
  await picture(page, 'backup-s3')

  const restore = await previewed(page.getByRole('main'))
  await assert.rejects(shell(restore.replace(' --identity KEY_FILE', ''), directory), /encrypted/)
  assert.match(await shell(`${restore} && kvctl snapshot status restored.db -w json`, directory), /"totalKey":1\b/)

  await shell('kvctl put late secret')
  await press(page, 'Stop the backup…')
  await dialog.getByLabel('Type stop to confirm').fill('stop')
  await press(dialog, 'Stop the backup')
  await dialog.getByText('It has everything up to revision 3.').waitFor()
  await press(dialog, 'Close')
  await page.getByText('There is no continuous backup.').waitFor()
  const newest = restore.replace(/ --(at|rev) \S+ -o restored.db/, ' -o newest.db')
  assert.match(await shell(`${newest} && kvctl snapshot status newest.db -w json`, directory), /"totalKey":2\b/)
})
