// The backup page of a host cluster and of a tenant.
// @ts-check
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { home, open, picture, setting } from './harness.mjs'

/**
 * @param {string} method
 * @param {object} request
 */
async function post(method, request) {
  const answer = await fetch(new URL('/v3/' + method, home), { method: 'POST', body: JSON.stringify(request) })
  const told = /** @type {any} */ (await answer.json())
  assert.ok(answer.ok, told.message)
  return told
}

test('the page shows the restorable window of each cluster', async () => {
  const target = setting('KVD_TEST_BACKUP')
  const page = await open('#/backup')
  await page.getByText('There is no continuous backup.').waitFor()

  const { tenant } = await post('tenantadmin/create', { name: 'team-a' })
  await page.getByRole('button', { name: 'Start a backup' }).click()
  const dialog = page.getByRole('dialog')
  await dialog.getByLabel('Target', { exact: true }).fill(target)
  await dialog.getByRole('button', { name: 'Start', exact: true }).click()
  await dialog.getByText('The backup is starting.').waitFor()
  await dialog.getByRole('button', { name: 'Close', exact: true }).last().click()
  await page.getByText('2 healthy').waitFor()
  const rows = await page.locator('.rows tbody tr').allInnerTexts()
  assert.match(rows[0] ?? '', /This cluster.*healthy.*\d:\d\d:\d\d.*\d:\d\d:\d\d/s)
  assert.match(rows[1] ?? '', /team-a.*healthy.*\d:\d\d:\d\d.*\d:\d\d:\d\d/s)
  await page.getByRole('link', { name: 'team-a', exact: true }).click()
  await page.getByRole('complementary').getByText(/kvctl backup restore \S+kvd-tenants\/team-a-\S+ --timeline/).waitFor()
  await picture(page, 'backup')

  // A tenant's users see its window, but not the host's storage.
  await page.goto(new URL('/console/#/backup', tenant.client_urls[0]).href)
  await page.getByText(/revisions \d+ to \d+/).waitFor()
  assert.doesNotMatch(await page.locator('main').innerText(), /file:/)
  await picture(page, 'backup-tenant')
  await page.context().close()
})
