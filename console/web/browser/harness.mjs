// Shared helpers for the browser tests.
// @ts-check
import assert from 'node:assert/strict'
import { createServer, request } from 'node:http'
import { after, before } from 'node:test'
import { chromium } from 'playwright-core'

/** @param {string} name */
export function setting(name) {
  const value = process.env[name]
  assert.ok(value, `${name} is not set: tests/console runs these tests`)
  return value
}

export const home = setting('KVD_TEST_CONSOLE')

/** The timeout for every browser operation, in milliseconds. Only a failing test waits this long. */
export const patience = 40_000

/** @type {import('playwright-core').Browser} */
let browser

/** @type {string[]} */
const complaints = []

before(async () => {
  browser = await chromium.launch({
    executablePath: setting('KVD_TEST_CHROMIUM'),
    args: ['--disable-quic', '--no-first-run', '--disable-background-networking', '--disable-component-update', '--disable-sync'],
  })
})

after(async () => {
  await browser?.close()
  assert.deepEqual(complaints, [], 'the browser complained')
})

/**
 * open opens a page and records browser errors, such as script errors and Content Security Policy
 * violations. It ignores failed requests, because the tests cause them on purpose.
 * @param {string} hash
 * @param {import('playwright-core').BrowserContextOptions} [options]
 */
export async function open(hash = '', options = {}) {
  const context = await browser.newContext({ viewport: { width: 1280, height: 860 }, ...options })
  context.setDefaultTimeout(patience)
  const page = await context.newPage()
  page.on('pageerror', error => complaints.push(String(error)))
  page.on('console', message => {
    if (message.type() === 'error' && !message.text().startsWith('Failed to load resource')) complaints.push(message.text())
  })
  page.on('request', request => {
    if (new URL(request.url()).hostname !== new URL(home).hostname) complaints.push('asked another host: ' + request.url())
  })
  await page.goto(home + hash)
  return page
}

/**
 * does asks the Go test to perform an action on the cluster, such as "kill/2", and returns the response body.
 * @param {string} what
 */
export async function does(what) {
  const answer = await fetch(`${setting('KVD_TEST_DEEDS')}/${what}`, { method: 'POST' })
  const text = await answer.text()
  assert.ok(answer.ok, `${what}: ${text}`)
  return text
}

/**
 * picture saves a screenshot for manual review in the directory KVD_TEST_PICTURES, if that variable is set.
 * @param {import('playwright-core').Page} page
 * @param {string} name
 */
export async function picture(page, name) {
  const to = process.env['KVD_TEST_PICTURES']
  if (to) await page.screenshot({ path: `${to}/${name}.png` })
}

/**
 * behind starts a reverse proxy that serves the member under a path prefix.
 * @param {string} prefix
 */
export async function behind(prefix) {
  const server = createServer((asked, answer) => {
    const path = asked.url ?? ''
    if (!path.startsWith(prefix + '/')) {
      answer.writeHead(404).end()
      return
    }
    const inner = request(new URL(path.slice(prefix.length), home), { method: asked.method ?? 'GET', headers: asked.headers }, told => {
      answer.writeHead(told.statusCode ?? 502, told.headers)
      told.pipe(answer)
    })
    inner.on('error', () => answer.destroy())
    asked.pipe(inner)
  })
  await new Promise(resolve => server.listen(0, '127.0.0.1', () => resolve(undefined)))
  const address = /** @type {import('node:net').AddressInfo} */ (server.address())
  return { url: `http://127.0.0.1:${address.port}`, close: () => { server.closeAllConnections(); server.close() } }
}
