// Reading and changing keys.
import { ApiError, call, uncertain } from './api.ts'
import { after, equal, fromBase64, toBase64, type Bytes } from './bytes.ts'
import { prepare } from './kubernetes.ts'
import type { Header, KeyValue, RangeAnswer, Tree } from './types.ts'

/** Entry is a key as it was at a revision. */
export interface Entry {
  key: Bytes
  value: Bytes
  created: string
  modified: string
  version: string
  lease: string
}

function entry(kv: KeyValue): Entry {
  return {
    key: fromBase64(kv.key), value: fromBase64(kv.value), created: kv.create_revision ?? '0', modified: kv.mod_revision ?? '0',
    version: kv.version ?? '0', lease: kv.lease ?? '0',
  }
}

export interface Found { entry: Entry | undefined, revision: string }

/** get reads a key at a revision. Revision 0 means the latest. */
export async function get(key: Bytes, revision = '0', signal?: AbortSignal): Promise<Found> {
  const answer = await call<RangeAnswer>('kv/range', { key: toBase64(key), revision }, signal)
  const found = answer.kvs?.[0] && entry(answer.kvs[0])
  if (found) await prepare(found.value)
  return { entry: found, revision: answer.header?.revision ?? '0' }
}

/** compacted reports whether a request failed because its revision has been compacted. */
export function compacted(error: unknown): boolean {
  return error instanceof ApiError && error.message.includes('compacted')
}

/** Changed is thrown when a key has been modified since it was read. `now` is its current state, if it exists. */
export class Changed extends Error {
  readonly now: Entry | undefined
  constructor(now: Entry | undefined) {
    super(`Another client has ${now ? 'changed' : 'deleted'} the key in the meantime. This attempt changed nothing.`)
    this.now = now
  }
}

interface TxnAnswer { header?: Header, succeeded?: boolean, responses?: { response_range?: RangeAnswer }[] }

/**
 * ifUnchanged runs an operation only if the key's mod revision equals `modified`, where 0 means that the key does not
 * exist. It returns the operation's revision, or else the key's current state. That state shows whether an earlier
 * attempt, whose response was lost, has taken effect.
 */
async function ifUnchanged(key: Bytes, modified: string, operation: object): Promise<{ revision?: string, now?: Entry | undefined }> {
  const target = toBase64(key)
  const answer = await call<TxnAnswer>('kv/txn', {
    compare: [{ key: target, target: 'MOD', result: 'EQUAL', mod_revision: modified }], success: [operation], failure: [{ request_range: { key: target } }],
  })
  return answer.succeeded ? { revision: answer.header?.revision ?? '0' } : { now: answer.responses?.[0]?.response_range?.kvs?.map(entry)[0] }
}

/** Written is the revision at which a key got its value. `already` is set if this attempt did not need to write it. */
export interface Written { revision: string, already: boolean }

type LeaseChoice = { keep: true } | { id: string }

function alreadyWritten(now: Entry | undefined, value: Bytes, lease: LeaseChoice): Written {
  if (!now || !equal(now.value, value) || ('id' in lease && now.lease !== lease.id)) throw new Changed(now)
  return { revision: now.modified, already: true }
}

/** put writes a value only if the key's mod revision equals `modified`. 0 means that the key must not exist. */
export async function put(key: Bytes, value: Bytes, modified: string, lease: LeaseChoice): Promise<Written> {
  const request = { key: toBase64(key), value: toBase64(value), ...'keep' in lease ? { ignore_lease: true } : { lease: lease.id } }
  const { revision, now } = await ifUnchanged(key, modified, { request_put: request })
  return revision ? { revision, already: false } : alreadyWritten(now, value, lease)
}

/** newLeaseId returns a random lease ID. */
export function newLeaseId(): string {
  return String((crypto.getRandomValues(new BigUint64Array(1))[0] as bigint) >> 1n | 1n)
}

/**
 * createLeased creates a key with a lease of its own. All attempts to create the same key must pass the same lease
 * ID, so that they create at most one lease. An attempt that is rejected leaves no lease behind.
 */
export async function createLeased(key: Bytes, value: Bytes, id: string, seconds: string): Promise<Written> {
  const { entry: now } = await get(key)
  if (now) return alreadyWritten(now, value, { id })
  const granted = await call('lease/grant', { ID: id, TTL: seconds }).then(() => true, (error: unknown) => {
    if (error instanceof ApiError && error.message.includes('lease already exists')) return false
    throw error
  })
  try {
    return await put(key, value, '0', { id })
  } catch (error) {
    // If the revocation fails, the lease still expires.
    if (granted && !uncertain(error)) await call('lease/revoke', { ID: id }).catch(() => {})
    throw error
  }
}

/** remove deletes a key only if its mod revision equals `modified`. It returns false if the key was already deleted. */
export async function remove(key: Bytes, modified: string): Promise<boolean> {
  const { revision, now } = await ifUnchanged(key, modified, { request_delete_range: { key: toBase64(key) } })
  if (now) throw new Changed(now)
  return revision !== undefined
}

/** below returns the range of all keys with a prefix. */
function below(prefix: Bytes): { key: string, range_end: string } {
  return { key: toBase64(prefix.length === 0 ? new Uint8Array(1) : prefix), range_end: toBase64(after(prefix)) }
}

export async function countBelow(prefix: Bytes, signal?: AbortSignal): Promise<number> {
  return Number((await call<RangeAnswer>('kv/range', { ...below(prefix), count_only: true }, signal)).count ?? 0)
}

/** removeBelow deletes all keys with a prefix. It returns no revision if there were none. */
export async function removeBelow(prefix: Bytes): Promise<{ deleted: number, revision: string | undefined }> {
  const answer = await call<{ header?: Header, deleted?: string }>('kv/deleterange', below(prefix))
  const deleted = Number(answer.deleted ?? 0)
  return { deleted, revision: deleted > 0 ? answer.header?.revision : undefined }
}

/** children lists one page of the keys and directories directly under a prefix. */
export async function children(prefix: Bytes, separator: Bytes, revision: string, from: string, signal?: AbortSignal, limit = 500): Promise<Tree> {
  return call<Tree>('shardadmin/tree', { prefix: toBase64(prefix), separator: toBase64(separator), revision, from, limit }, signal)
}

export interface Lease { ID?: string, TTL?: string, grantedTTL?: string }

export function leaseLeft(lease: string, signal?: AbortSignal): Promise<Lease> {
  return call<Lease>('lease/timetolive', { ID: lease }, signal)
}
