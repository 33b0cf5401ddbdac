import assert from 'node:assert/strict'
import { test } from 'node:test'
import { after, encode, next, toBase64 } from '../src/bytes.ts'
import { lostByGrant, permits, words, type Kind, type Permission, type Role } from '../src/permits.ts'

const below = (prefix: string, permType?: Kind): Permission => ({ key: toBase64(encode(prefix)), range_end: toBase64(after(encode(prefix))), ...(permType && { permType }) })
const key = (text: string) => ({ from: encode(text), to: next(encode(text)) })
const prefix = (text: string) => ({ from: encode(text), to: after(encode(text)) })

const roles: Role[] = [
  { name: 'reader', permissions: [below('a/')] },
  { name: 'writer', permissions: [below('a/x', 'WRITE'), { key: toBase64(encode('one')), permType: 'READWRITE' }] },
  { name: 'tail', permissions: [{ key: toBase64(encode('a0')), range_end: 'AA==' }] },
]

test('the permissions of several roles are combined', () => {
  assert.deepEqual(permits(roles, 'READ', key('a/b')), ['reader'])
  assert.equal(permits(roles, 'WRITE', key('a/b')), undefined)
  assert.deepEqual(permits(roles, 'WRITE', key('a/x')), ['writer'])
  assert.deepEqual(permits(roles.slice(1, 2), 'READ', key('one')), ['writer'])
  assert.equal(permits(roles.slice(1, 2), 'READ', prefix('one')), undefined)
  assert.deepEqual(permits(roles, 'READ', { from: encode('a/'), to: new Uint8Array(1) }), ['reader', 'tail'], 'neighbours add up')
  assert.equal(permits(roles, 'READ', prefix('')), undefined)
  assert.deepEqual(permits([{ name: 'root', permissions: [] }], 'WRITE', prefix('')), ['root'])
  assert.equal(permits([], 'READ', key('a')), undefined)
})

test('the key that is one zero byte needs a permission like any other', () => {
  assert.equal(permits(roles, 'READ', key('\0')), undefined)
  assert.equal(permits([], 'WRITE', prefix('\0')), undefined)
  assert.deepEqual(permits([{ name: 'all', permissions: [{ key: 'AA==', range_end: 'AA==' }] }], 'READ', key('\0')), ['all'])
})

test('words describes the keys that a permission covers', () => {
  assert.equal(words(below('a/')), 'keys that begin with a/')
  assert.equal(words({ key: toBase64(encode('one')) }), 'one')
  assert.equal(words({ key: 'AA==', range_end: 'AA==' }), 'all keys')
  assert.equal(words({ range_end: 'AA==' }), 'all keys')
  assert.equal(words({ key: toBase64(encode('b')), range_end: 'AA==' }), 'all keys from b')
  assert.equal(words({ key: toBase64(encode('b')), range_end: toBase64(encode('d')) }), 'keys from b up to d')
})

test('a grant takes access away only if it replaces a different permission for the same keys', () => {
  const keys = { key: 'YQ==', range_end: 'Yg==' }
  assert.equal(lostByGrant([{ ...keys, permType: 'READWRITE' }], { ...keys, permType: 'READ' }), 'READWRITE')
  assert.equal(lostByGrant([keys], { ...keys, permType: 'WRITE' }), 'READ')
  assert.equal(lostByGrant([{ key: 'YQ==' }], { key: 'YQ==', range_end: '', permType: 'WRITE' }), 'READ')
  assert.equal(lostByGrant([keys], { ...keys, permType: 'READ' }), undefined)
  assert.equal(lostByGrant([keys], { ...keys, permType: 'READWRITE' }), undefined)
  assert.equal(lostByGrant([keys], { key: 'YQ==', permType: 'WRITE' }), undefined)
})
