// Tests that forms, dialogs and previewed commands do what they say.
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { Locator, Page } from 'playwright-core'
import { loseResponse, press, previewed, refocus, shell, turn, valueOf, visit } from './actions.ts'
import { picture } from './harness.mjs'

const leases = async () => (await shell('kvctl lease list')).split('\n').length - 1

async function pressTwice(page: Page, dialog: Locator, method: string, button: string): Promise<void> {
  await loseResponse(page, method)
  await press(dialog, button)
  await dialog.getByText('The change may have taken effect.').waitFor()
  await press(dialog, button)
}

test('Delete and Restore reject a key that has changed since their dialog opened', async t => {
  await shell('kvctl put raced first && kvctl put raced second')
  const { page, dialog, about } = await visit(t, '#/keys?key=raced')
  await press(about, 'Delete')
  await shell('kvctl put raced third')
  await refocus(page)
  await page.locator('.value pre', { hasText: 'third' }).waitFor()
  await press(dialog, 'Delete')
  await dialog.getByText('Another client has changed the key').waitFor()
  await press(dialog, 'Cancel')

  await about.getByRole('tab', { name: 'History' }).click()
  await about.getByRole('button', { name: /created$/ }).click()
  await press(about, 'Restore this value')
  await dialog.getByText('-third').waitFor()
  await shell('kvctl put raced fourth')
  await refocus(page)
  await about.getByText('version 4').waitFor()
  await press(dialog, 'Restore')
  await dialog.getByText('Another client has changed the key').waitFor()
  assert.equal(await valueOf('raced'), 'fourth')
})

test('Esc, the close button and Back keep typed text until the user discards it', async t => {
  await shell('kvctl put draft old')
  const { page, dialog, about } = await visit(t, '#/keys?in=draft')
  await page.locator('.rows').getByRole('link', { name: 'draft', exact: true }).click()
  await press(about, 'Edit')
  await dialog.getByLabel('Value').fill('much work')
  const escapes = async () => { for (let i = 0; i < 3; i++) await page.keyboard.press('Escape') }
  for (const leave of [() => press(dialog, 'Close'), () => page.evaluate(() => history.back()), escapes]) {
    await leave()
    await picture(page, 'discard')
    await press(dialog, 'Keep editing')
    assert.equal(await dialog.getByLabel('Value').inputValue(), 'much work')
  }
  await page.keyboard.press('Escape')
  await press(dialog, 'Discard')
  await dialog.waitFor({ state: 'detached' })
})

test('a second attempt after a lost response reports the first one’s result', async t => {
  const { page, dialog, about } = await visit(t, '#/keys?in=cut')
  const before = await leases()
  await press(page, 'New key')
  await dialog.getByLabel('Value').fill('one')
  await dialog.getByLabel('Time to live').fill('1d')
  await loseResponse(page, 'lease/grant')
  await press(dialog, 'Create')
  await dialog.getByRole('alert').waitFor()
  await loseResponse(page, 'kv/txn')
  await Promise.all([page.waitForEvent('requestfailed', request => request.url().endsWith('kv/txn')), press(dialog, 'Create')])
  await press(dialog, 'Create')
  await dialog.getByText('Already written').waitFor()
  assert.equal(await leases(), before + 1)
  await press(dialog, 'Close')

  await press(about, 'Edit')
  await dialog.getByLabel('Value').fill('two')
  await press(dialog, 'Review changes')
  await pressTwice(page, dialog, 'kv/txn', 'Write')
  await dialog.getByText('Already written').waitFor()
  await press(dialog, 'Close')

  await about.getByText('version 2').waitFor()
  await press(about, 'Delete')
  await pressTwice(page, dialog, 'kv/txn', 'Delete')
  await dialog.getByText('The key was already deleted.').waitFor()
  await press(dialog, 'Close')

  await turn(page, 'Users')
  await press(page, 'New role')
  await dialog.getByLabel('Name').fill('cut')
  await pressTwice(page, dialog, 'auth/role/add', 'Create')
  await dialog.getByText('An earlier attempt may have taken effect.').waitFor()
})

test('creating a key that exists leaves no lease', async t => {
  await shell('kvctl put taken old')
  const before = await leases()
  const { page, dialog } = await visit(t, '#/keys?in=taken')
  await press(page, 'New key')
  await dialog.getByLabel('Time to live').fill('600')
  await press(dialog, 'Create')
  await dialog.getByText('This key already exists.').waitFor()
  assert.equal(await leases(), before)

  // Another client creates the key between the check and the write.
  await dialog.getByLabel('Key', { exact: true }).fill('taken later')
  await page.route('**/v3/kv/txn', async route => { await shell('kvctl put "taken later" old'); await route.continue() })
  await Promise.all([page.waitForResponse('**/v3/kv/txn'), press(dialog, 'Create')])
  await dialog.getByText('This key already exists.').waitFor()
  assert.equal(await leases(), before)
})

test('previewed commands act on the same keys and names as their buttons', async t => {
  // Each pair is a key as the shell takes it, and as the console shows it.
  const keys = [["'odd '", '"odd "'], ['-odd', '-odd'], ["'(odd'", '"(odd"'], ["$'odd\\n\\xff'", '"odd\\n\\xff"'], [`"odd'\\$HOME"`, "odd'$HOME"]] as const
  const { page, dialog, about } = await visit(t, '#/keys')
  for (const [word, shown] of keys) {
    await shell(`kvctl put -- ${word} v`)
    await page.evaluate(key => { location.hash = '#/keys?' + new URLSearchParams({ in: key, key }) }, shown)
    await about.getByRole('heading', { name: shown }).waitFor()
    for (const button of ['Delete', 'Delete these keys…']) {
      await press(page, button)
      assert.equal(await shell(await previewed(dialog)), '1', `${button} ${shown}`)
      await shell(`kvctl put -- ${word} v`)
      await press(dialog, 'Cancel')
    }
  }
  await turn(page, 'Users')
  await press(page, 'New role')
  await dialog.getByLabel('Name').fill('-odd role')
  assert.equal(await shell(await previewed(dialog)), 'Role -odd role created')
})

test('the history shows a change of formatting, and each whole version', async t => {
  await shell(`kvctl put formatted '{"a":1,"b":2}' && kvctl put formatted '{ "a": 1, "b": 2 }'`)
  const { page, dialog, about } = await visit(t, '#/keys?key=formatted')
  await about.getByRole('tab', { name: 'History' }).click()
  await about.getByText('+{ "a": 1, "b": 2 }').waitFor()
  await picture(page, 'formatting')
  await press(about, 'Whole value')
  await press(about, 'Text')
  assert.equal(await about.getByLabel('Value').textContent(), '{ "a": 1, "b": 2 }')
  await about.getByRole('button', { name: /created$/ }).click()
  await press(about, 'Restore this value')
  await dialog.getByText('+{"a":1,"b":2}').waitFor()
})

test('Show and the link to the current page load the list again', async t => {
  await shell('kvctl put listed/1 v')
  const { page } = await visit(t, '#/keys?in=listed%2F')
  await page.getByText('1 entry').waitFor()
  await shell('kvctl put listed/2 v')
  await press(page, 'Show')
  await page.getByText('2 entries').waitFor()
  await shell('kvctl put listed/3 v')
  await page.getByRole('link', { name: 'listed/', exact: true }).click()
  await page.getByText('3 entries').waitFor()
})

test('a revision is accepted as it is printed, and a bad one is explained', async t => {
  // The Go test has written both keys up to revision 1,000.
  await shell('kvctl put counted/key new && kvctl put counted/other new')
  const { page, dialog, about } = await visit(t, '#/keys?in=counted/')
  const enter = async (revision: string) => {
    await page.getByLabel('Revision; leave').fill(revision)
    await page.keyboard.press('Enter')
  }
  await enter(' 1,000 ')
  await page.getByText('2 entries at revision 1,000').waitFor()
  await enter('1,00')
  await page.getByText('“1,00” is not a revision.').waitFor()
  assert.equal(await page.locator('.rows').count(), 0)
  await enter('9,000,000')
  await page.getByText('This revision does not exist yet.').waitFor()

  // Undo at the top of the page applies to the open key alone.
  await enter('')
  await page.getByRole('link', { name: 'key', exact: true }).click()
  await about.getByText('new', { exact: true }).waitFor()
  await press(page, 'Undo…')
  assert.equal(await dialog.getByLabel('Key', { exact: true }).inputValue(), 'counted/key')
  await dialog.getByLabel('Or a revision').fill('1,000')
  await picture(page, 'undo-key')
  await press(dialog, 'Review changes')
  assert.match(await shell((await previewed(dialog)).replace(' -- ', ' --dry-run -w json -- ')), /"changed":"1"/)
  await press(dialog, 'Write 1 key')
  await dialog.getByText('1 of 1 key written.').waitFor()
  assert.deepEqual([await valueOf('counted/key'), await valueOf('counted/other')], ['old', 'new'])
  await press(dialog, 'Close')

  await shell('kvctl compaction --physical 1000')
  await enter('5')
  await page.getByText('This revision has been compacted.').first().waitFor()
})

test('settings accept auto, spaces and durations, and warn of too few replicas', async t => {
  const { page, dialog } = await visit(t, '#/settings')
  for (const [name, typed, result] of [['replicas', ' 2 ', '2'], ['replicas', 'auto', 'auto'], ['history-seconds', '1d', '86400'], ['split-writes', '30,000', '30000']] as const) {
    await press(page, 'Change ' + name)
    await dialog.getByLabel('Value').fill(typed)
    if (result === '2') await dialog.getByText('With 2 replicas, a shard is unavailable').waitFor()
    await press(dialog, 'Change')
    await dialog.getByText(`${name} is ${result}.`).waitFor()
    await press(dialog, 'Close')
    await page.locator('.settings li', { has: page.getByText(name, { exact: true }) }).getByText(result, { exact: true }).waitFor()
  }
})

test('a tenant gets limits when it is created, and a larger quota when it is full', async t => {
  const { page, dialog, about } = await visit(t, '#/tenants')
  await press(page, 'Create a tenant')
  await dialog.getByLabel('Name').fill('small')
  await dialog.getByLabel('Quota').fill('1')
  await dialog.getByText('Enter a size with a unit').waitFor()
  await dialog.getByLabel('Quota').fill('1 MiB')
  await dialog.getByLabel('Writes per second').fill('1,500')
  assert.equal(await previewed(dialog), 'kvctl tenant create small --bytes 1MiB --writes 1500')
  await picture(page, 'tenant-create')
  await press(dialog, 'Create')
  await dialog.getByText('small was created.').waitFor()
  await press(dialog, 'Close')
  await page.getByRole('link', { name: 'small', exact: true }).click()
  await about.getByText('1,500 writes/s').waitFor()

  const write = 'head -c 600000 /dev/urandom | kvctl --tenant small put $RANDOM'
  await assert.rejects(shell(`for i in {1..100}; do ${write} || exit; done`), /space exceeded/)
  const full = await visit(t, '#/keys')
  await full.page.goto(await about.getByRole('link', { name: /\/console\/$/ }).getAttribute('href') + '#/keys?in=more')
  await press(full.page, 'New key')
  await press(full.dialog, 'Create')
  await full.dialog.getByText('the quota or the disk space is used up').waitFor()

  await about.getByText('NOSPACE').waitFor()
  await press(about, 'Change quota and limits…')
  await dialog.getByLabel('Quota').fill('1GiB')
  await dialog.getByLabel('Writes per second').fill('')
  assert.equal(await previewed(dialog), 'kvctl tenant set small --bytes 1GiB --writes 0')
  await press(dialog, 'Change')
  await dialog.getByText('The limits of small were changed.').waitFor()
  await picture(page, 'tenant-limits')
  await shell(`${await previewed(dialog)} && ${write}`)
  await press(dialog, 'Close')
  await about.getByText('of 1.0 GiB').waitFor()
})
