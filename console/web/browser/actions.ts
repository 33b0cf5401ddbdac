// What a user does beside the browser, and the steps that several tests share.
import { execFile } from 'node:child_process'
import type { TestContext } from 'node:test'
import { promisify } from 'node:util'
import type { BrowserContextOptions, Locator, Page } from 'playwright-core'
import { home, open, setting } from './harness.mjs'

/** shell runs a command line, in which kvctl connects to the console's member, and returns its output. */
export async function shell(line: string, cwd?: string): Promise<string> {
  const env = { ...process.env, KVCTL_ENDPOINTS: new URL(home).origin, KVCTL_COMMAND_TIMEOUT: '30s' }
  const { stdout } = await promisify(execFile)('bash', ['-c', `kvctl() { '${setting('KVD_TEST_KVCTL')}' "$@"; }; ${line}`], { env, cwd })
  return stdout.trimEnd()
}

/** visit opens a page until the test ends. */
export async function visit(t: TestContext, hash: string, options: BrowserContextOptions = {}): Promise<{ page: Page, dialog: Locator, about: Locator }> {
  const page = await open(hash, options)
  t.after(() => page.context().close())
  return { page, dialog: page.getByRole('dialog'), about: page.getByRole('complementary') }
}

export function press(within: Page | Locator, name: string): Promise<void> {
  return within.getByRole('button', { name, exact: true }).last().click()
}

export function turn(page: Page, name: string): Promise<void> {
  return page.getByRole('navigation', { name: 'Pages' }).getByRole('link', { name, exact: true }).click()
}

/** previewed returns the command that a dialog or page shows. */
export async function previewed(within: Locator): Promise<string> {
  return await within.locator('.command code').textContent() ?? ''
}

export const valueOf = (key: string) => shell(`kvctl get ${key} --print-value-only`)

/** loseResponse lets the next call of a method reach the member, and then cuts the connection. */
export async function loseResponse(page: Page, method: string): Promise<void> {
  await page.route('**/v3/' + method, async route => { await route.fetch(); await route.abort('connectionreset') }, { times: 1 })
}

/** refocus makes the page poll at once, as when the user returns to its tab. */
export function refocus(page: Page): Promise<boolean> {
  return page.evaluate(() => document.dispatchEvent(new Event('visibilitychange')))
}
