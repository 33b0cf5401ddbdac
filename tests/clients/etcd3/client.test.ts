// Tests kvd with the npm package etcd3. TestEtcd3Client starts the member, and sets
// KVD_TEST_ENDPOINT.
import assert from 'node:assert/strict'
import { on, once } from 'node:events'
import { test, type TestContext } from 'node:test'
import {
  Etcd3,
  EtcdAuthenticationFailedError,
  EtcdLeaseInvalidError,
  EtcdLockFailedError,
  EtcdPermissionDeniedError,
  type IKeyValue,
  type IOptions,
  type IWatchResponse,
  type Namespace,
  type Watcher,
} from 'etcd3'

/** Returns a client that is closed when the test ends. */
function connect(t: TestContext, options: Partial<IOptions> = {}): Etcd3 {
  const hosts = process.env['KVD_TEST_ENDPOINT']
  assert.ok(hosts, 'KVD_TEST_ENDPOINT is not set: run make test-clients')
  const client = new Etcd3({ hosts, ...options })
  t.after(() => client.close())
  return client
}

/** Returns a client whose keys no other test uses. */
function namespace(t: TestContext): Namespace {
  return connect(t).namespace(`${t.name}/`)
}

/** Collects a watcher's next events, in the form "Put key=value". */
async function nextEvents(watcher: Watcher, count: number): Promise<string[]> {
  const seen: string[] = []
  for await (const [response] of on(watcher, 'data') as AsyncIterable<[IWatchResponse]>) {
    seen.push(...response.events.map(({ type, kv }) => `${type} ${kv.key}=${kv.value}`))
    if (seen.length >= count) break
  }
  return seen
}

test('puts, gets and deletes keys', async (t) => {
  const kv = namespace(t)
  assert.equal(await kv.get('a').string(), null)
  const first = await kv.put('a').value('1')
  const previous = await kv.put('a').value('2').getPrevious()
  assert.equal(previous.value.toString(), '1')
  assert.equal(await kv.get('a').revision(first.header.revision).string(), '1')

  await kv.put('b').value('3')
  assert.deepEqual(await kv.getAll().strings(), { a: '2', b: '3' })
  assert.deepEqual(await kv.getAll().sort('Key', 'Descend').limit(1).keys(), ['b'])
  assert.equal(await kv.getAll().count(), 2)
  assert.equal((await kv.delete().all()).deleted, '2')
})

test('stores large binary values', async (t) => {
  const kv = namespace(t)
  const value = Buffer.alloc(1 << 20, Buffer.from([0, 255, 10]))
  await kv.put('large').value(value)
  assert.deepEqual(await kv.get('large').buffer(), value)
})

test('runs the matching branch of a transaction', async (t) => {
  const kv = namespace(t)
  const create = (value: string) => kv.if('a', 'Create', '==', 0).then(kv.put('a').value(value)).else(kv.get('a')).commit()
  assert.equal((await create('first')).succeeded, true)
  const second = await create('second')
  assert.equal(second.succeeded, false)
  assert.equal(second.responses[0]?.response_range.kvs[0]?.value.toString(), 'first')
})

test('loses no update in competing software transactions', async (t) => {
  const kv = namespace(t)
  const writers = 8
  await kv.put('counter').value(0)
  const increment = () =>
    kv.stm({ retries: writers }).transact(async (tx) => {
      const count = await tx.get('counter').number()
      await tx.put('counter').value(Number(count) + 1)
    })
  await Promise.all(Array.from({ length: writers }, increment))
  assert.equal(await kv.get('counter').number(), writers)
})

test('watches new and past changes', async (t) => {
  const kv = namespace(t)
  const expected = ['Put a=1', 'Put b=2', 'Delete a=']
  const live = await kv.watch().prefix('').create()
  const events = nextEvents(live, expected.length)
  const first = await kv.put('a').value('1')
  await kv.put('b').value('2')
  await kv.delete().key('a')
  assert.deepEqual(await events, expected)
  await live.cancel()

  const past = kv.watch().prefix('').startRevision(first.header.revision).watcher()
  assert.deepEqual(await nextEvents(past, expected.length), expected)
  await past.cancel()
})

test('renews and revokes a lease', async (t) => {
  const kv = namespace(t)
  const lease = kv.lease(600, { autoKeepAlive: false })
  await lease.put('a').value('1')
  assert.equal((await lease.keepaliveOnce()).TTL, '600')
  const id = await lease.grant()
  await lease.revoke()
  assert.equal(await kv.get('a').string(), null)
  await assert.rejects(kv.put('a').value('2').lease(id).exec(), EtcdLeaseInvalidError)
})

test('deletes the keys of an expired lease', async (t) => {
  const kv = namespace(t)
  const watcher = await kv.watch().key('a').withPreviousKV().create()
  const deleted = once(watcher, 'delete') as Promise<[IKeyValue, IKeyValue]>
  const lease = kv.lease(5)
  await lease.put('a').value('1')
  lease.release() // stops the renewals
  const [, previous] = await deleted
  assert.equal(previous.value.toString(), '1')
  await watcher.cancel()
})

test('gives a lock to one holder at a time', async (t) => {
  const kv = namespace(t)
  const held = await kv.lock('lock').acquire()
  await assert.rejects(kv.lock('lock').acquire(), EtcdLockFailedError)
  await held.release()
  assert.equal(await kv.lock('lock').do(() => 'done'), 'done')
})

test('elects the next candidate when the leader resigns', async (t) => {
  const election = namespace(t).election('leader')
  const first = await election.campaign('first').wait()
  const second = election.campaign('second')
  const elected = second.wait()
  assert.equal(await election.leader(), 'first')
  await first.resign()
  await elected
  assert.equal(await election.leader(), 'second')
  await second.resign()
})

// This test is last, because it leaves authentication enabled.
test('enforces permissions', async (t) => {
  const anonymous = connect(t)
  await anonymous.role('root').create()
  await (await anonymous.user('root').create('secret')).addRole('root')
  const role = await anonymous.role('app').create()
  await role.grant({ permission: 'Readwrite', range: anonymous.range({ prefix: 'app/' }) })
  await (await anonymous.user('alice').create('secret')).addRole(role)
  await anonymous.auth.authEnable()
  await assert.rejects(anonymous.get('app/a').string(), /user name is empty/)

  const login = (username: string, password: string) => connect(t, { auth: { username, password } })
  await assert.rejects(login('alice', 'wrong').get('app/a').string(), EtcdAuthenticationFailedError)

  const alice = login('alice', 'secret')
  const watcher = await alice.watch().prefix('app/').create()
  const events = nextEvents(watcher, 1)
  await alice.put('app/a').value('1')
  assert.deepEqual(await events, ['Put app/a=1'])
  await watcher.cancel()
  await assert.rejects(alice.put('other').value('1').exec(), EtcdPermissionDeniedError)

  await login('root', 'secret').user('alice').removeRole('app')
  await assert.rejects(alice.get('app/a').string(), EtcdPermissionDeniedError)
})
