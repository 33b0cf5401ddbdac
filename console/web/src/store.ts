// Reading and changing keys.
import { ApiError, call, codes } from './api.ts'
import { after, fromBase64, toBase64, type Bytes } from './bytes.ts'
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

/** Changed is thrown when a key has been modified since it was read. */
export class Changed extends Error {
  constructor() {
    super('Another client has changed the key in the meantime. Nothing was written.')
  }
}

interface TxnAnswer { header?: Header, succeeded?: boolean, responses?: { response_delete_range?: { deleted?: string } }[] }

/** put writes a value only if the key's mod revision equals `modified`. 0 means that the key must not exist. */
export async function put(key: Bytes, value: Bytes, modified: string, lease: { keep: true } | { id: string }): Promise<string> {
  const target = toBase64(key)
  const request = 'keep' in lease ? { ignore_lease: true } : { lease: lease.id }
  const answer = await call<TxnAnswer>('kv/txn', {
    compare: [{ key: target, target: 'MOD', result: 'EQUAL', mod_revision: modified }],
    success: [{ request_put: { key: target, value: toBase64(value), ...request } }],
  })
  if (!answer.succeeded) throw new Changed()
  return answer.header?.revision ?? '0'
}

/** remove deletes a key only if its mod revision equals `modified`. */
export async function remove(key: Bytes, modified: string): Promise<void> {
  const target = toBase64(key)
  const answer = await call<TxnAnswer>('kv/txn', {
    compare: [{ key: target, target: 'MOD', result: 'EQUAL', mod_revision: modified }],
    success: [{ request_delete_range: { key: target } }],
  })
  if (!answer.succeeded) throw new Changed()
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

/** grant creates a lease with the given TTL and returns its ID. */
export async function grant(seconds: number): Promise<string> {
  const { ID, error } = await call<{ ID?: string, error?: string }>('lease/grant', { TTL: String(seconds) })
  if (!ID) throw new ApiError(codes.invalidArgument, error ?? 'no lease was granted')
  return ID
}

export interface Lease { ID?: string, TTL?: string, grantedTTL?: string }

export function leaseLeft(lease: string, signal?: AbortSignal): Promise<Lease> {
  return call<Lease>('lease/timetolive', { ID: lease }, signal)
}
