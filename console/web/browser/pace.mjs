// Measures page load times and the CPU that an open page costs the members.
// @ts-check
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setTimeout as pass } from 'node:timers/promises'
import { does, home, open } from './harness.mjs'

/** Maps each page to a selector that matches once its data has loaded. */
const pages = {
  '': '.tiles', 'members': 'tbody tr', 'shards': '.rows tbody tr', 'keys': '.rows tbody tr', 'keys?in=many/': '.rows tbody tr', 'heat': 'canvas',
  'requests': '.slow tbody tr', 'requests?show=leases': 'h2:has-text("lease")', 'space': '.uses tbody tr', 'users': 'h2:has-text("Authentication")', 'settings': '.settings li',
}

/** most is the maximum load time of a page, in milliseconds. */
const most = 1000

test('every page loads within a second', async () => {
  const page = await open('#/settings')
  /** @type {string[]} */
  const late = []
  for (const [at, answered] of Object.entries(pages)) {
    await page.evaluate(to => { location.hash = to }, at === 'settings' ? '#/users' : '#/settings')
    await page.getByRole('heading', { level: 1, name: at === 'settings' ? 'Users' : 'Settings' }).waitFor()
    const began = performance.now()
    await page.evaluate(to => { location.hash = to }, '#/' + at)
    await page.locator(answered).first().waitFor()
    const took = Math.round(performance.now() - began)
    console.log(`${at || 'overview'}: ${took} ms`)
    if (took > most) late.push(at)
  }
  assert.deepEqual(late, [])
  await page.context().close()
})

/** The requests that open pages send every few seconds. */
const looks = {
  overview: ['status', { busiest: 8 }], shards: ['list', { limit: 150 }], heat: ['heat', { seconds: 3600, columns: 60, rows: 96 }],
}

/**
 * spent runs an action 100 times. It returns each member's CPU use during that time, in milliseconds
 * per second, and the number of runs per second.
 * @param {() => Promise<unknown>} act
 */
async function spent(act) {
  const began = performance.now()
  /** @type {number[]} */
  const before = JSON.parse(await does('cpu'))
  for (let i = 0; i < 100; i++) await Promise.all([act(), pass(100)])
  /** @type {number[]} */
  const after = JSON.parse(await does('cpu'))
  const seconds = (performance.now() - began) / 1000
  return { members: after.map((one, i) => 1000 * (one - (before[i] ?? 0)) / seconds), often: 100 / seconds }
}

test('measure the CPU time that each poll costs the members', async () => {
  for (const [name, [path, request]] of Object.entries(looks)) {
    const idle = await spent(async () => {})
    const busy = await spent(async () => (await fetch(new URL(`/v3/shardadmin/${path}`, home), { method: 'POST', body: JSON.stringify(request) })).text())
    console.log(`${name}: ${busy.members.map((one, i) => `${((one - (idle.members[i] ?? 0)) / busy.often).toFixed(1)} ms`).join(', ')}`)
  }
})
