// Tests a member that requires TLS with client certificates, and a user.
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { BrowserContextOptions, Page } from 'playwright-core'
import { press, shell, turn, visit } from './actions.ts'
import { home, picture, setting } from './harness.mjs'

/** withCertificate makes the browser present a client certificate. The browser does not know the test's CA. */
function withCertificate(name: string): BrowserContextOptions {
  const path = `${setting('KVD_TEST_CERTS')}/${name}`
  return { ignoreHTTPSErrors: true, clientCertificates: [{ origin: new URL(home).origin, certPath: path + '.crt', keyPath: path + '.key' }] }
}

async function signIn(page: Page, user: string, password: string): Promise<void> {
  await page.getByLabel('User', { exact: true }).fill(user)
  await page.getByLabel('Password').fill(password)
  await press(page, 'Sign in')
}

test('a browser needs a certificate, and one that names a user is sent to kvctl console', async t => {
  await assert.rejects(visit(t, '', { ignoreHTTPSErrors: true }), /net::ERR_/)
  const { page } = await visit(t, '', withCertificate('client'))
  await page.getByRole('alert').getByText('A browser cannot sign in with a client certificate.').waitFor()
  await page.getByRole('alert').getByText('kvctl console').waitFor()
})

test('root lands on the overview, and another user on the keys', async t => {
  const { page } = await visit(t, '', withCertificate('nameless'))
  await signIn(page, 'root', 'all')
  await page.getByText('The cluster is healthy.').waitFor()
  await turn(page, 'Settings')
  await press(page, 'Sign out')
  await signIn(page, 'eve', 'few')
  await page.getByRole('heading', { name: 'Keys', level: 1 }).waitFor()
})

test('a user without root measures the space of a readable prefix', async t => {
  await shell('kvctl put ro/measured v')
  const { page } = await visit(t, '#/space', withCertificate('nameless'))
  await signIn(page, 'eve', 'few')
  await page.getByText('You cannot read all keys.').waitFor()
  await page.getByLabel('Key prefix').fill('ro/')
  await press(page, 'Show')
  await page.getByRole('link', { name: 'ro/measured' }).waitFor()
})

test('typed text survives the end of a session, and a rejected key leaves no lease', async t => {
  const { page, dialog, about } = await visit(t, '#/keys?in=ro/draft', withCertificate('nameless'))
  await signIn(page, 'eve', 'few')
  await press(page, 'New key')
  await dialog.getByLabel('Value').fill('much work')
  await dialog.getByLabel('Time to live').fill('600')
  await press(dialog, 'Create')
  await dialog.getByText('Permission denied').waitFor()
  const leases = await shell('kvctl lease list')

  await dialog.getByLabel('Key', { exact: true }).fill('app/draft')
  // A new password ends the session at once, as the token's expiry does after some minutes.
  await shell('echo new | kvctl user passwd eve --interactive=false')
  await page.evaluate(() => document.querySelector<HTMLFormElement>('dialog form')?.requestSubmit())
  await page.getByText('Please sign in again.').waitFor()
  await picture(page, 'again')
  await signIn(page, 'eve', 'new')
  await page.getByText('Please sign in again.').waitFor({ state: 'detached' })
  await press(dialog, 'Create')
  await about.getByText('much work').waitFor()
  assert.equal(leases, 'found 0 leases')
})
