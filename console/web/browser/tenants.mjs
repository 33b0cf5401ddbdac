// Tests the tenant list and a tenant's own console.
// @ts-check
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { test } from 'node:test'
import { turn } from './actions.ts'
import { home, open, picture } from './harness.mjs'

/**
 * post calls the JSON gateway at the same origin as the URL `at`.
 * @param {string} at
 * @param {string} method
 * @param {object} request
 */
async function post(at, method, request) {
  const answer = await fetch(new URL('/v3/' + method, at), { method: 'POST', body: JSON.stringify(request) })
  return { ok: answer.ok, told: /** @type {any} */ (await answer.json()) }
}

/**
 * create creates a tenant and returns its first client URL.
 * @param {string} name
 * @param {object} settings
 */
async function create(name, settings) {
  const { ok, told } = await post(home, 'tenantadmin/create', { name, settings })
  assert.ok(ok, told.message)
  return told.tenant.client_urls[0]
}

test('the Tenants page appears before the first tenant exists, and lists unhealthy tenants first', async () => {
  const page = await open('#/settings')
  await turn(page, 'Tenants')
  await page.getByText('There are no tenants yet.').waitFor()
  assert.ok(await page.getByRole('button', { name: 'Create a tenant' }).isEnabled())
  await picture(page, 'tenants-none')
  await turn(page, 'Overview')

  await create('team-a', { writes: 500 })
  const full = await create('team-b', { bytes: 1 << 20 })
  for (let i = 0; (await post(full, 'kv/put', { key: btoa('k' + i), value: randomBytes(100_000).toString('base64') })).ok; i++) assert.ok(i < 500, 'the quota does not hold')
  await page.getByRole('link', { name: 'View tenants' }).click()
  const rows = page.locator('.rows tbody tr')
  await page.getByText('2 tenants, 1 unhealthy').waitFor()
  assert.match(await rows.first().innerText(), /team-b.*NOSPACE.*of 1\.0 MiB.*m1, m2, m3/s)
  await picture(page, 'tenants')
  await page.getByRole('searchbox').fill('M-A')
  await rows.nth(1).waitFor({ state: 'detached' })
  await page.getByRole('link', { name: 'team-a', exact: true }).click()
  await page.getByRole('complementary').getByText('500 writes/s').waitFor()
  await picture(page, 'tenants-one')
  await page.setViewportSize({ width: 390, height: 800 })
  await page.getByRole('link', { name: 'Close' }).click()
  await page.getByRole('searchbox').fill('')
  await rows.nth(1).waitFor()
  assert.ok(await page.locator('.rows').evaluate(list => list.scrollWidth <= list.clientWidth), 'the list fits a phone')
  await picture(page, 'tenants-phone')
  await page.context().close()
})

test('the console of a tenant hides machine details and actions that the tenant would reject', async () => {
  const list = await open('#/tenants')
  const [page] = await Promise.all([list.context().waitForEvent('page'), list.getByRole('link', { name: 'Console of team-b' }).click()])
  /** @param {string} name */
  const shown = async name => {
    await picture(page, 'tenant-' + name)
    assert.doesNotMatch((await page.locator('nav, th, dl').allInnerTexts()).join(), /Tenants|Disk|disk space|CPU|Memory|Safe to stop|\.invalid/)
    return page.locator('main button:visible').allInnerTexts()
  }
  await page.getByText('quota: 1.0 MiB').waitFor()
  await page.locator('.heading').getByText('tenant team-b').waitFor()
  await page.locator('.command').getByText('kvctl --tenant team-b ').first().waitFor()
  await shown('overview')
  await page.locator('tbody tr', { hasNotText: 'leader' }).getByRole('link').first().click()
  await page.getByText('Client URLs').waitFor()
  assert.deepEqual((await shown('members')).filter(name => name !== 'Copy'), ['Make leader'])
  await turn(page, 'Shards')
  await page.locator('.rows tbody a').first().click()
  await page.getByText('Generation').waitFor()
  assert.deepEqual(await shown('shards'), ['Rebalance', 'Split', 'Transfer'])
  await turn(page, 'Settings')
  await page.getByRole('button', { name: 'Change history-seconds' }).waitFor()
  assert.deepEqual(await shown('settings'), ['Change'])
  for (const [name, answered] of Object.entries({ Keys: '.rows tbody tr', Heat: 'canvas', Requests: '.panel', Space: '.uses', Users: 'h2:has-text("Authentication")' })) {
    await turn(page, name)
    await page.getByRole('heading', { level: 1, name }).waitFor()
    await page.locator(answered).first().waitFor()
    await shown(name.toLowerCase())
    assert.deepEqual(await page.getByRole('alert').allInnerTexts(), [], name)
  }
  await page.context().close()
})

test('with 1,000 tenants, only visible rows are rendered, and their status is shown as plain text', async () => {
  const [one] = (await post(home, 'tenantadmin/list', { name: 'team-a' })).told.tenants
  const trouble = '<img src=x onerror=hacked=1>'
  const tenants = Array.from({ length: 1000 }, (_, i) => ({ ...one, trouble, tenant: { ...one.tenant, number: i + 1, name: `team-${i}` } }))
  const page = await open('#/settings')
  await page.route(/tenantadmin\/list/, route => route.fulfill({ json: { tenants } }))
  await turn(page, 'Tenants')
  await page.getByText('1,000 tenants').waitFor()
  assert.ok(await page.locator('.rows tbody tr').count() < 60)
  await page.getByRole('searchbox').fill('team-999')
  await page.getByRole('link', { name: 'team-999', exact: true }).click()
  await page.getByRole('complementary').getByText(trouble).waitFor()
  await page.context().close()
})

test('a tenant is created', async () => {
  const page = await open('#/tenants')
  await page.getByRole('button', { name: 'Create a tenant' }).click()
  const dialog = page.getByRole('dialog')
  await dialog.getByLabel('Name').fill('team-c')
  await dialog.getByRole('checkbox').check()
  await dialog.getByRole('button', { name: 'Create', exact: true }).click()
  await dialog.getByText('team-c was created.').waitFor()
  await dialog.getByRole('button', { name: 'Close', exact: true }).last().click()
  await page.getByRole('link', { name: 'team-c', exact: true }).click()
  await page.getByRole('button', { name: 'Close the tenant…' }).click()
  await dialog.getByRole('button', { name: 'Close the tenant' }).click()
  await dialog.getByText('team-c is no longer open.').waitFor()
  await page.context().close()
})
