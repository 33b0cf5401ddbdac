// Key history and undo.
import { call, stream } from './api.ts'
import { fromBase64, printable, toBase64, type Bytes } from './bytes.ts'
import { prepare } from './kubernetes.ts'
import type { Entry } from './store.ts'

export interface Moment { revision?: string, unix_millis?: string }

export function timeOf(moment: Moment | undefined): Date | undefined {
  return moment?.unix_millis ? new Date(Number(moment.unix_millis)) : undefined
}

const causes = { LEASE_REVOKED: 'lease revoked', LEASE_ENDED: 'lease expired', UNDO: 'undo', STANDBY: 'standby' } as const

interface Writer { cause?: keyof typeof causes, user?: string, address?: string }

function writerName({ cause, user, address }: Writer): string {
  return [cause && causes[cause], user && `by ${printable(user)}`, address && `from ${printable(address)}`].filter(Boolean).join(' ')
}

/** Version is the state of a key after the revision that changed it. */
export interface Version extends Entry { deleted: boolean, at: Date | undefined, writer: string }

interface VersionsAnswer {
  versions?: { moment?: Moment, deleted?: boolean, create_revision?: string, version?: string, lease?: string, value?: string, writer?: Writer }[]
  next?: string
}

/** versions reads one page of a key's versions, newest first. next is the cursor for the following page. */
export async function versions(key: Bytes, before: string, signal: AbortSignal, page = { limit: 10, values: true }): Promise<{ found: Version[], next: string | undefined }> {
  const answer = await call<VersionsAnswer>('history/versions', { key: toBase64(key), before, ...page }, signal)
  const found = (answer.versions ?? []).map(one => ({
    key, value: fromBase64(one.value), created: one.create_revision ?? '0', modified: one.moment?.revision ?? '0', version: one.version ?? '0',
    lease: one.lease ?? '0', deleted: one.deleted === true, at: timeOf(one.moment), writer: writerName(one.writer ?? {}),
  }))
  for (const one of found) await prepare(one.value)
  return { found, next: answer.next }
}

/** Reach holds the oldest readable revision, and the oldest revision with a known time. */
export interface Reach { oldest?: Moment, timed?: Moment }

export function reach(signal: AbortSignal): Promise<Reach> {
  return call('history/reach', {}, signal)
}

/** revisionAt returns the revision that was current at the given time. */
export async function revisionAt(time: Date): Promise<string> {
  const { moments = [] } = await call<{ moments?: Moment[] }>('history/resolve', { unix_millis: String(time.getTime()) })
  const revisions = moments.map(one => one.revision ?? '0')
  if (revisions.length !== 1) throw new Error(`This time is ambiguous because a clock was wrong or set back. Choose a revision: ${revisions.join(', ')}.`)
  return revisions[0] as string
}

export interface UndoRequest { prefix?: string, key?: string, to: string, until?: string, deleted_only?: boolean, without_lease?: boolean, with_leased?: boolean, namespace?: string, written_by_undo?: boolean }
export interface UndoCount { directory?: string, back?: string, changed?: string, deleted?: string, further?: string }
export interface UndoNote { text?: string, keys?: string, examples?: string[] }
export interface UndoDifference {
  key?: string, change?: 'BACK' | 'CHANGED' | 'DELETED', then?: string, now?: string, then_bytes?: string, now_bytes?: string, object?: string, left?: string
}
export interface UndoPlan {
  until?: string, total?: UndoCount, directories?: UndoCount[], revisions?: string, warnings?: UndoNote[], left?: UndoNote[], examples?: UndoDifference[]
}
export interface UndoProgress { written?: string, total?: string, first?: string, last?: string, left?: UndoDifference[], done?: boolean }

export function planUndo(request: UndoRequest, signal?: AbortSignal): Promise<UndoPlan> {
  return call('undo/plan', request, signal)
}

/** writeUndo runs an undo. It throws unless the server reports that the undo has finished. */
export async function writeUndo(request: UndoRequest, told: (progress: UndoProgress) => void): Promise<void> {
  let done = false
  await stream<UndoProgress>('undo/write', request, progress => { done = progress.done === true; told(progress) })
  if (!done) throw new Error('The undo was interrupted.')
}
