// Tests the cluster status, members and shards pages while the cluster changes.
// @ts-check
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { behind, does, home, open, picture } from './harness.mjs'

test('the overview reports a member that is down, advises a restart, and shows the recovery', async () => {
  const page = await open()
  await page.getByText('The cluster is healthy.').waitFor()
  assert.equal(await page.getByRole('heading', { level: 1 }).textContent(), 'Overview')
  await does('kill/2')
  // Take the first match: a later problem names the members that must now keep running.
  const trouble = page.locator('.problems .notice', { hasText: 'is down' }).first()
  await trouble.waitFor()
  assert.match(await trouble.innerText(), /Restart it with its data directory/)
  assert.equal(await trouble.locator('code').count(), 0, 'the overview offers to remove a member that only needs a restart')
  await page.locator('tr', { hasText: 'down' }).waitFor()
  await page.locator('.doings li', { hasText: 'replace the replicas on m3' }).getByText('Cannot proceed yet: repairs begin after').waitFor()
  await picture(page, 'lost')
  await trouble.getByRole('link').click()
  await page.getByRole('heading', { name: 'Members', level: 1 }).waitFor()
  await page.getByRole('complementary').getByText('kvctl member remove').waitFor()
  await page.getByRole('link', { name: 'Overview' }).click()
  await does('start/2')
  await page.getByText('The cluster is healthy.').waitFor()
  await page.context().close()
})

test('a shard can be split and then merged with its neighbor again', async () => {
  const page = await open('#/shards')
  const other = await open('#/shards')
  const rows = page.locator('.rows tbody tr')
  await rows.nth(2).waitFor()
  await page.getByRole('searchbox').fill('many/1')
  await page.waitForFunction(() => document.querySelectorAll('.rows tbody tr').length === 1)
  await rows.first().click()
  const about = page.getByRole('complementary')
  await about.getByText('2,000 in').waitFor()
  await about.getByRole('button', { name: 'Split', exact: true }).click()
  const dialog = page.getByRole('dialog')
  await dialog.getByRole('textbox').fill('zebra')
  await dialog.getByText('does not hold this key').waitFor()
  assert.ok(await dialog.getByRole('button', { name: 'Split', exact: true }).isDisabled())
  await dialog.getByRole('textbox').fill('many/001000')
  await dialog.getByText('kvctl shard split many/001000').waitFor()
  await picture(page, 'split')
  await dialog.getByRole('button', { name: 'Split', exact: true }).click()
  await dialog.getByText('begins with many/001000').waitFor()
  await dialog.getByRole('button', { name: 'Close', exact: true }).last().click()
  await about.getByText('1,000 in').waitFor()
  // A second page that was already open also shows the new shard.
  await other.locator('.rows tbody tr').nth(3).waitFor()

  await about.getByRole('button', { name: 'Merge', exact: true }).click()
  await dialog.getByText('1,000 keys').waitFor()
  await dialog.getByRole('button', { name: 'Merge', exact: true }).click()
  await dialog.getByText('The merge has started').waitFor()
  await page.keyboard.press('Escape')
  await about.getByText('2,000 in').waitFor()
  await page.context().close()
  await other.context().close()
})

test('a member joins, leadership and a shard are transferred, a replica moves to the new member, and the member is removed', async () => {
  // Otherwise the cluster moves replicas to the new member automatically.
  const settled = await fetch(new URL('/v3/shardadmin/changesetting', home), { method: 'POST', body: '{"name":"balance-replicas","value":"off"}' })
  assert.ok(settled.ok)
  const page = await open('#/members')
  await page.getByRole('button', { name: 'Add a member' }).click()
  const dialog = page.getByRole('dialog')
  await dialog.getByLabel('Host').fill('fd00::4')
  const command = await dialog.locator('code').textContent() ?? ''
  assert.match(command, /^kvd --name m4 .*--join http:\/\/[\d.:,/http]+ /)
  assert.ok(command.includes("--advertise-client-urls 'http://[fd00::4]:2379'"), command)
  await page.keyboard.press('Escape')
  await does('join')
  await page.locator('.choose tbody tr').nth(3).getByText('up').waitFor()
  await page.waitForFunction(() => !document.querySelector('main')?.textContent?.includes('learner'))

  // Any member can request a leadership transfer, regardless of which member is the leader.
  const about = page.getByRole('complementary')
  for (const name of ['m2', 'm1']) {
    await page.locator('.choose').getByRole('link', { name, exact: true }).click()
    await about.getByRole('heading', { name, exact: true }).waitFor()
    if (await about.getByText('leader', { exact: true }).count()) continue
    await about.getByRole('button', { name: 'Make leader' }).click()
    await dialog.getByRole('button', { name: 'Transfer leadership' }).click()
    await dialog.getByText(`${name} is the leader.`).waitFor()
    await dialog.getByRole('button', { name: 'Close', exact: true }).last().click()
    await about.getByText('leader', { exact: true }).waitFor()
  }

  await page.getByRole('link', { name: 'Shards' }).click()
  await page.locator('.rows tbody tr').nth(2).waitFor()
  const id = await page.locator('.rows tbody tr a').first().textContent()
  await page.locator('.rows tbody tr a').first().click()
  await about.getByRole('button', { name: 'Transfer', exact: true }).click()
  const owner = await dialog.getByLabel('New owner').locator('option:checked').textContent()
  await dialog.getByRole('button', { name: 'Transfer', exact: true }).click()
  await dialog.getByText(`${owner} owns shard ${id}.`).waitFor()
  await dialog.getByRole('button', { name: 'Close', exact: true }).last().click()
  await about.getByRole('button', { name: 'Move', exact: true }).click()
  await dialog.getByLabel('To', { exact: true }).selectOption('m4')
  await dialog.getByText('m4 copies').waitFor()
  await dialog.getByRole('button', { name: 'Move', exact: true }).click()
  await dialog.getByText('The move has started').waitFor()
  await dialog.getByRole('button', { name: 'Close', exact: true }).last().click()
  await about.getByRole('listitem').filter({ hasText: /^m4\s*$/ }).waitFor()

  await page.goto(home + '#/members')
  await page.locator('.choose').getByRole('link', { name: 'm4' }).click()
  await about.getByRole('button', { name: 'Remove', exact: true }).click()
  const remove = dialog.getByRole('button', { name: 'Remove', exact: true })
  assert.ok(await remove.isDisabled(), 'a member is removed without its name being typed')
  await dialog.getByRole('textbox').fill('m4')
  await remove.click()
  await dialog.getByText('m4 was removed.').waitFor()
  await dialog.getByRole('button', { name: 'Close', exact: true }).last().click()
  await page.waitForFunction(() => document.querySelectorAll('.choose tbody tr').length === 3)
  await page.context().close()
})

test('a member that is being removed is listed, and offers no actions', async () => {
  const page = await open('#/keys')
  // A real removal ends too soon to be observed reliably.
  await page.route('**/shardadmin/status', async route => {
    const status = await (await route.fetch()).json()
    const leaving = { member_id: '9', name: 'm9', up: true, replicas: 2 }
    await route.fulfill({ json: { ...status, removals: [{ member_id: '9', name: 'm9', replicas: 2, status: leaving }] } })
  })
  await page.getByRole('link', { name: 'Overview' }).click()
  await page.locator('tr', { hasText: 'being removed' }).getByRole('link', { name: 'm9' }).click()
  await page.locator('.choose tr', { hasText: 'm9' }).getByText('being removed').waitFor()
  const about = page.getByRole('complementary')
  await about.getByText('being removed').waitFor()
  assert.equal(await about.getByRole('button', { name: 'Remove', exact: true }).count(), 0)
  await page.unrouteAll({ behavior: 'ignoreErrors' })
  await page.context().close()
})

const phone = { viewport: { width: 390, height: 844 } }

/**
 * inside reports whether an element is entirely within the viewport.
 * @param {import('playwright-core').Locator} what
 */
async function inside(what) {
  const box = await what.boundingBox()
  const size = what.page().viewportSize()
  return box !== null && size !== null && box.width > 0 && box.x >= 0 && box.y >= 0 && box.x + box.width <= size.width && box.y + box.height <= size.height
}

test('Kubernetes key names fit the screen, and the details panel can be closed, on a laptop and a phone', async () => {
  for (const [name, options] of Object.entries({ laptop: {}, phone })) {
    const page = await open('#/keys?in=/registry/pods/payments-production/', options)
    const rows = page.locator('.rows')
    await rows.locator('tbody tr').nth(5).waitFor()
    assert.ok(await rows.evaluate(box => box.scrollWidth <= box.clientWidth), `the keys are too wide for a ${name}`)
    await rows.getByRole('link').first().click()
    const about = page.getByRole('complementary')
    await about.getByText('"apiVersion"').waitFor()
    await picture(page, `pod-${name}`)
    assert.ok(await inside(about.getByRole('link', { name: 'Close' })), `the way back is out of reach on a ${name}`)
    await about.getByRole('button', { name: 'Delete', exact: true }).scrollIntoViewIfNeeded()
    await about.getByRole('link', { name: 'Close' }).click()
    await about.waitFor({ state: 'detached' })

    await page.goto(home + '#/heat')
    const label = page.locator('.labels span', { hasText: '/registry/' }).first()
    await label.waitFor()
    assert.match(await label.textContent() ?? '', /^\/registry\//)
    await picture(page, `heat-${name}`)
    await page.goto(home + '#/requests')
    await page.locator('.slow tbody tr').first().waitFor()
    assert.equal(await page.locator('.slow tr:not(:has(.wrong)) [aria-label="unknown"]').count(), 0, 'a slow request has no cause')
    await page.context().close()
  }
})

test('charts show requests, latency and errors over time for the cluster and for a member', async () => {
  for (const [name, options] of Object.entries({ laptop: {}, phone: { ...phone, colorScheme: /** @type {const} */ ('dark') } })) {
    const page = await open('', options)
    const lines = page.locator('.pace')
    for (const title of ['Requests per second', 'Latency', 'Errors per second']) await lines.getByRole('img', { name: title }).waitFor()
    await lines.getByLabel('Member to compare').selectOption('m2')
    await lines.getByText('m2 p99').waitFor()
    assert.equal(await lines.locator('path.member').count(), 3)
    // Select the newest minute, because earlier columns may have no data.
    await lines.getByRole('application').press('ArrowRight')
    await lines.getByText(/^at \d.* requests per second, p99 /).waitFor()
    await lines.scrollIntoViewIfNeeded()
    await picture(page, `pace-${name}`)
    const wide = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth)
    assert.ok(wide <= 0, `the page is ${wide} pixels wider than a ${name}`)
    await page.getByRole('link', { name: 'Members', exact: true }).click()
    for (const title of ['CPU', 'Memory', 'Store size', 'Sync time']) await page.getByRole('img', { name: `${title} of m2` }).locator('path[d^="M"]').waitFor({ state: 'attached' })
    await picture(page, `resources-${name}`)
    await page.context().close()
  }
})

test('without quorum, the overview shows what to do, and other pages link to it', async () => {
  await does('kill/1')
  await does('kill/2')
  const page = await open()
  const trouble = page.locator('.problems .notice', { hasText: 'no majority' })
  await trouble.waitFor()
  assert.match(await trouble.locator('code').first().textContent() ?? '', /^kvctl snapshot save /)
  await page.locator('.pace').getByRole('img', { name: 'Latency' }).waitFor()
  await picture(page, 'alone')
  await page.getByRole('link', { name: 'Settings' }).click()
  await page.getByRole('alert').getByRole('link', { name: 'overview' }).click()
  await trouble.waitFor()
  await page.locator('.events').getByText('m1 has lost quorum').first().waitFor()
  await does('start/1')
  await does('start/2')
  await page.getByText('The cluster is healthy.').waitFor()
  await page.reload()
  await page.locator('.events').getByText('m1 has lost quorum').first().waitFor()
  await page.getByRole('link', { name: 'Events', exact: true }).click()
  await page.getByText('was split').first().waitFor()
  await picture(page, 'events')
  await page.getByRole('link', { name: 'Warnings' }).click()
  await page.getByText('was split').first().waitFor({ state: 'detached' })
  await page.getByText('m1 has lost quorum').first().waitFor()
  await page.context().close()
})

test('the console works behind a path prefix, on a phone, in dark mode and with the keyboard', async () => {
  const page = await open('', { viewport: { width: 390, height: 800 }, colorScheme: 'dark' })
  await page.locator('.tiles').waitFor()
  const wide = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth)
  assert.ok(wide <= 0, `the page is ${wide} pixels wider than a phone`)
  const back = await page.evaluate(() => getComputedStyle(document.body).backgroundColor)
  assert.equal(back, 'rgb(20, 22, 26)')
  await page.keyboard.press('Tab')
  await page.getByRole('link', { name: 'Skip to content' }).press('Enter')
  assert.equal(await page.evaluate(() => document.activeElement?.id), 'content')
  const proxy = await behind('/ops/kvd')
  try {
    await page.goto(proxy.url + '/ops/kvd/console')
    await page.locator('.tiles').waitFor()
    assert.equal(new URL(page.url()).pathname, '/ops/kvd/console/')
  } finally {
    await page.context().close()
    proxy.close()
  }
})
