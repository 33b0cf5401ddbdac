// Tests the console that kvctl serves: it requires the access code and acts as
// kvctl's user.
// @ts-check
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { open, picture, setting } from './harness.mjs'

test('kvctl asks for its code, skips sign-in if it has a user, and names its context', async () => {
  const page = await open('#/members')
  await page.getByLabel('Code').fill('sesame')
  await page.getByRole('button', { name: 'Sign in' }).click()
  await page.getByText('Incorrect code.').waitFor()
  await page.getByLabel('Code').fill(setting('KVD_TEST_CODE'))
  await page.getByRole('button', { name: 'Sign in' }).click()
  await page.locator('tbody tr').nth(2).waitFor()
  await page.getByRole('link', { name: 'Keys', exact: true }).click()
  await page.getByRole('button', { name: 'New key' }).click()
  const dialog = page.getByRole('dialog')
  const context = '<b>Zürich</b> 100%'
  await page.locator('.identity').getByText(context).waitFor()
  await dialog.getByText(context + ' · cluster ').waitFor()
  await page.waitForFunction(title => document.title.startsWith(title), context + ' · Keys')
  await picture(page, 'context')
  await dialog.getByLabel('Key', { exact: true }).fill('by kvctl')
  await dialog.getByRole('button', { name: 'Create' }).click()
  await page.getByRole('complementary').getByText('The value is empty.').waitFor()
  await page.getByRole('link', { name: 'Shards' }).click()
  await page.locator('.rows tbody tr a').first().click()
  await page.getByRole('complementary').getByRole('button', { name: 'Transfer', exact: true }).click()
  await dialog.getByText(`kvctl --context='${context}' shard transfer`).waitFor()
  assert.ok(!page.url().includes(setting('KVD_TEST_CODE')))
  await page.context().close()
})
