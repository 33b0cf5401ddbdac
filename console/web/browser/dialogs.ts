// Tests dialogs while the address, the key or the authentication changes, and while a response is late.
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { Page } from 'playwright-core'
import { loseResponse, press, refocus, shell, turn, valueOf, visit } from './actions.ts'

/** put writes a key and returns the revision. */
async function put(key: string, value: string): Promise<string> {
  return String((JSON.parse(await shell(`kvctl put -w json ${key} ${value}`)) as { header: { revision: number } }).header.revision)
}

/** hold delays the next call of a method until the returned function is called. That function waits for the response. */
async function hold(page: Page, method: string): Promise<() => Promise<void>> {
  const { promise, resolve } = Promise.withResolvers<void>()
  await page.route('**/v3/' + method, async route => { await promise; await route.continue() }, { times: 1 })
  return async () => {
    const finished = page.waitForEvent('requestfinished', request => request.url().endsWith(method))
    resolve()
    await finished
  }
}

test('Back closes a dialog, so that it never names other keys than it changes', async t => {
  const revision = await put('back/a/1', 'old')
  await put('back/b', 'new')
  const { page, dialog } = await visit(t, '#/keys?in=back/a/')
  await page.getByRole('link', { name: 'back/', exact: true }).click()
  await press(page, 'Undo…')
  await dialog.getByLabel('Or a revision').fill(revision)
  await press(dialog, 'Review changes')
  await dialog.getByText('1 key will change').waitFor()
  await page.goBack()
  await page.getByText('1 entry').waitFor()
  assert.equal(await dialog.count(), 0)
})

test('an undo names the keys of its plan, even if the form was changed while the plan was made', async t => {
  const revision = await put('slow/1', 'old')
  await put('slow/2', 'new')
  const { page, dialog } = await visit(t, '#/keys?in=slow/')
  await press(page, 'Undo…')
  await dialog.getByLabel('Or a revision').fill(revision)
  const release = await hold(page, 'undo/plan')
  await press(dialog, 'Review changes')
  await dialog.getByLabel('Keys to undo').selectOption('key')
  await release()
  await dialog.getByText(`Keys that begin with slow/, as of revision ${revision}`).waitFor()
})

test('typed text survives Back twice and a bookmark', async t => {
  const { page, dialog } = await visit(t, '#/events')
  await turn(page, 'Keys')
  await press(page, 'New key')
  await dialog.getByLabel('Value').fill('much work')
  const address = page.url()
  // A browser lets a page cancel only one Back after each click, so there is no click in between.
  await page.evaluate(async () => {
    for (const leave of [() => history.back(), () => history.back(), () => { location.hash = '#/members' }]) {
      await new Promise(resolve => { addEventListener('hashchange', resolve, { once: true }); leave() })
    }
  })
  await press(dialog, 'Keep editing')
  assert.equal(await dialog.getByLabel('Value').inputValue(), 'much work')
  assert.equal(page.url(), address)
  await press(dialog, 'Cancel')
  await turn(page, 'Events')
  await page.getByRole('heading', { name: 'Events', level: 1 }).waitFor()
})

test('a late response discards no text', async t => {
  const { page, dialog, about } = await visit(t, '#/keys?in=late')
  let release = await hold(page, 'kv/txn')
  await press(page, 'New key')
  await press(dialog, 'Create')
  await dialog.getByText('Writing…').waitFor()
  assert.equal(await dialog.getByLabel('Value').isEditable(), false)
  await press(dialog, 'Close')
  await press(page, 'New key')
  await dialog.getByLabel('Value').fill('much work')
  await release()
  await dialog.getByLabel('Key', { exact: true }).fill('later')
  await press(dialog, 'Create')
  await about.getByText('much work').waitFor()

  release = await hold(page, 'kv/txn')
  await press(about, 'Edit')
  await dialog.getByLabel('Value').fill('one')
  await press(dialog, 'Review changes')
  await press(dialog, 'Write')
  await dialog.getByText('Writing…').waitFor()
  assert.ok(await dialog.getByRole('button', { name: 'Back' }).isDisabled())
  await release()
  await dialog.getByText('Written at revision').waitFor()
})

test('a held Enter key or a double click does not skip the review', async t => {
  await put('repeated', 'old')
  const { page, dialog, about } = await visit(t, '#/keys?key=repeated')
  await press(about, 'Edit')
  await dialog.getByLabel('Value').fill('new')
  await dialog.getByRole('button', { name: 'Review changes' }).focus()
  await page.keyboard.down('Enter')
  const write = dialog.getByRole('button', { name: 'Write', exact: true })
  await write.waitFor()
  await page.keyboard.down('Enter')
  await page.keyboard.up('Enter')
  await write.hover()
  await page.mouse.down({ clickCount: 2 })
  await page.mouse.up({ clickCount: 2 })
  assert.equal(await valueOf('repeated'), 'old')
  await write.click()
  await dialog.getByText('Written at revision').waitFor()
})

test('Restore of a deleted key stays open when another client creates the key', async t => {
  await shell('kvctl put gone old && kvctl del gone')
  const { page, dialog, about } = await visit(t, '#/keys?key=gone')
  await press(about, 'Restore this value')
  await dialog.getByText('no longer exists').waitFor()
  await put('gone', 'other')
  await refocus(page)
  await page.locator('.value pre', { hasText: 'other' }).waitFor()
  await press(dialog, 'Restore')
  await dialog.getByText('Another client has changed the key').waitFor()
})

test('an undo that is repeated after a lost response explains why it writes nothing', async t => {
  const revision = await put('undone', 'old')
  await put('undone', 'new')
  const { page, dialog } = await visit(t, '#/keys?in=undone')
  await press(page, 'Undo…')
  await dialog.getByLabel('Or a revision').fill(revision)
  await press(dialog, 'Review changes')
  await loseResponse(page, 'undo/write')
  await press(dialog, 'Write 1 key')
  await dialog.getByText('The change may have taken effect.').waitFor()
  await press(dialog, 'Write 1 key')
  await dialog.getByText('Nothing was left to write.').waitFor()
})

test('a grant warns if it takes access away', async t => {
  await shell('kvctl role add app && kvctl role grant-permission app readwrite app/ --prefix')
  const { page, dialog } = await visit(t, '#/users?role=app')
  await press(page, 'Grant permission')
  await dialog.getByLabel('Prefix').fill('app/')
  await dialog.getByText('replaces the role’s permission to read and write').waitFor()
})

test('typed text survives when authentication is enabled, and disabled again', async t => {
  await shell('kvctl user add root:old && kvctl user grant-role root root')
  const { page, dialog } = await visit(t, '#/tenants')
  const signIn = async (password: string) => {
    await page.getByLabel('User', { exact: true }).fill('root')
    await page.getByLabel('Password').fill(password)
    await press(page, 'Sign in')
    await page.getByLabel('Password').waitFor({ state: 'detached' })
  }
  await press(page, 'Create a tenant')
  await dialog.getByLabel('Name').fill('draft')
  await shell('kvctl auth enable')
  await signIn('old')
  await shell('echo new | kvctl --user root:old user passwd root --interactive=false')
  await page.getByText('Please sign in again.').waitFor()
  await shell('kvctl --user root:new auth disable')
  await signIn('new')
  assert.equal(await dialog.getByLabel('Name').inputValue(), 'draft')
})
