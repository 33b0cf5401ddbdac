import assert from 'node:assert/strict'
import { test } from 'node:test'
import { consoleAt, forTenant, inTenant, recognise, setTenantName } from '../src/tenancy.ts'

test('a tenant is detected by the peer URLs of its members', () => {
  recognise([{ ID: '1', peerURLs: ['http://seat-12.invalid:2380'] }])
  assert.ok(inTenant())
  recognise([{ ID: '1', peerURLs: ['http://m1.invalid:2380'] }, { ID: '2' }])
  assert.ok(!inTenant())
})

test('the console link uses a valid HTTP URL and prefers the reachable host', () => {
  assert.equal(consoleAt(['https://a:23800', 'https://b:23800'], 'b'), 'https://b:23800/console/')
  assert.equal(consoleAt(['javascript:alert(1)', 'http://[', 'http://a:1'], 'b'), 'http://a:1/console/')
  assert.equal(consoleAt(undefined, 'b'), undefined)
})

test('commands name the tenant once', () => {
  setTenantName('a')
  assert.equal(forTenant("kvctl del 'kvctl x'"), "kvctl --tenant a del 'kvctl x'")
  assert.equal(forTenant('kvctl --tenant a status'), 'kvctl --tenant a status')
  setTenantName('a; b')
  assert.equal(forTenant('kvctl status'), 'kvctl status')
})
