// The undo dialog restores one key or the keys under a prefix: choose a point in time, review the plan, then write.
import { useEffect, useState } from 'preact/hooks'
import { explain, forbidden } from '../api.ts'
import { fromBase64, printable, read, show, toBase64, type Bytes } from '../bytes.ts'
import { Difference } from '../diff.tsx'
import { count, localInput, many, moment } from '../format.ts'
import { useAttempt, usePoll } from '../hooks.ts'
import { readNumber } from '../input.ts'
import { Key, word } from '../names.tsx'
import { Badge, Command, Dialog, Failure, Field, Notice } from '../parts.tsx'
import { planUndo, reach, revisionAt, timeOf, writeUndo, type Reach, type UndoDifference, type UndoNote, type UndoPlan, type UndoProgress, type UndoRequest } from '../past.ts'
import { compacted } from '../store.ts'

/** Choice is the content of the form. If oneKey is set, the undo applies to `key` instead of the page's prefix. */
interface Choice { oneKey: boolean, key: string, time: string, revision: string, deletedOnly: boolean, withoutLease: boolean, withLeased: boolean, namespace: string }

/** Planned is an undo plan and a request that is limited to the changes in that plan. */
interface Planned { request: UndoRequest, plan: UndoPlan }

/** named is the maximum number of skipped keys that are listed while an undo runs. */
const named = 20

function keysOf({ total }: UndoPlan): number {
  return Number(total?.back ?? 0) + Number(total?.changed ?? 0) + Number(total?.deleted ?? 0)
}

/** suggestedTime returns five minutes ago, or the first whole second of a shorter history. */
function suggestedTime({ timed }: Reach): string {
  const earliest = timeOf(timed)
  return earliest ? localInput(new Date(Math.max(Date.now() - 5 * 60_000, earliest.getTime() + 999))) : ''
}

/** typedKey returns the key in the form, or why it is invalid. */
function typedKey(text: string): { key?: Bytes, wrong?: string } {
  try {
    return text === '' ? {} : { key: read(text) }
  } catch (error) {
    return { wrong: explain(error) }
  }
}

/**
 * Undo asks for a point in time. `chosen` is the key that is open on the page. If `only` is set, the dialog starts with
 * the plan that undoes that one revision.
 */
export function Undo({ prefix, chosen, revision, only, close }: { prefix: Bytes, chosen: Bytes | undefined, revision: string, only: string | undefined, close: () => void }) {
  const [choice, setChoice] = useState<Choice>({
    oneKey: chosen !== undefined, key: (chosen ?? prefix).length ? show(chosen ?? prefix) : '',
    time: '', revision: revision === '0' ? '' : revision, deletedOnly: false, withoutLease: false, withLeased: false, namespace: '',
  })
  const [planned, setPlanned] = useState<Planned>()
  const [progress, setProgress] = useState<UndoProgress>()
  const attempts = useAttempt()
  const { busy, error, run } = attempts
  const attempt = (step: () => Promise<void>, changes = false) => (event: Event) => {
    event.preventDefault()
    run(step, changes)
  }
  const look = async (request: UndoRequest) => {
    const plan = await planUndo(request)
    setPlanned({ request: { ...request, until: plan.until ?? '0' }, plan })
    setProgress(undefined)
    // The dialog describes the plan from the form, which the user may have changed while waiting.
    setChoice(choice)
  }
  const { key } = choice.oneKey ? typedKey(choice.key) : {}
  const to = Number(readNumber(choice.revision)) > 0 ? readNumber(choice.revision) : undefined
  const complete = (key !== undefined && key.length > 0 || !choice.oneKey) && Boolean(only || to || choice.time)
  const keys = { ...key ? { key: toBase64(key) } : { prefix: toBase64(prefix) }, namespace: choice.namespace, with_leased: choice.withLeased }
  const choose = async () => look({
    ...keys, deleted_only: choice.deletedOnly, without_lease: choice.withoutLease,
    ...only ? { to: String(BigInt(only) - 1n), until: only } : { to: to ?? await revisionAt(new Date(choice.time)) },
  })
  useEffect(() => { if (only) run(choose, false) }, [])
  const { data: history } = usePoll(reach, 0)
  useEffect(() => { if (history) setChoice(old => old.time || old.revision ? old : { ...old, time: suggestedTime(history) }) }, [history])
  const change = (some: Partial<Choice>) => setChoice(old => ({ ...old, ...some }))
  const form = (
    <>
      {only ? <p>Only the changes of revision {count(only)} are undone.</p> : <><Which choice={choice} prefix={prefix} change={change} /><When choice={choice} wrong={choice.revision.trim() !== '' && !to} history={history} change={change} /></>}
      <Options choice={choice} change={change} />
    </>
  )
  const write = ({ request }: Planned) => writeUndo(request, told => setProgress(old => ({ ...told, left: (old?.left ?? []).concat(told.left ?? []).slice(0, named) })))
  const takeBack = () => look({ ...keys, to: String(BigInt(progress?.first ?? 1) - 1n), until: progress?.last ?? '0',
    // Other clients may have written between the revisions of the undo.
    written_by_undo: progress?.first !== progress?.last })
  return (
    <Dialog title="Undo changes" wide={planned !== undefined} disposable={planned !== undefined} close={close}>
      <form onSubmit={planned ? attempt(() => write(planned), true) : attempt(choose)}>
        <div class="body undo">
          {(planned || only) && (
            <p>
              {key ? <>The key <Key text={show(key)} /></> : prefix.length ? <>Keys that begin with <Key text={show(prefix)} /></> : <b>All keys</b>}
              {planned && `, as of revision ${count(planned.request.to)}`}
            </p>
          )}
          <Failure attempt={attempts} title={failure(error)} />
          {progress ? <Written progress={progress} /> : planned ? <Plan plan={planned.plan} /> : form}
          {planned && !progress?.done && <Command text={command(planned.request)} />}
        </div>
        <footer>
          {progress?.first && <button type="button" class="first" disabled={busy} onClick={attempt(takeBack)}>Revert this undo…</button>}
          {planned && !progress && <button type="button" disabled={busy} onClick={() => { setPlanned(undefined); attempts.clear() }}>Back</button>}
          <button type="button" onClick={close}>{progress || busy ? 'Close' : 'Cancel'}</button>
          {!progress && (
            <button type="submit" class="primary" disabled={busy || (planned ? keysOf(planned.plan) === 0 : !complete)}>
              {busy ? 'Working…' : planned ? `Write ${many(keysOf(planned.plan), 'key')}` : 'Review changes'}
            </button>
          )}
        </footer>
      </form>
    </Dialog>
  )
}

function failure(error: unknown): string {
  if (!compacted(error)) return explain(error)
  return forbidden(error) ? 'That point in time is before the last compaction, so the undo needs the root role.' : 'That point in time is outside the retention window.'
}

function command(request: UndoRequest): string {
  const selected = fromBase64(request.key ?? request.prefix)
  return [
    `kvctl undo ${request.key ? '--exact' : '--prefix'} --to-rev ${request.to} --until-rev ${request.until}`, request.deleted_only && '--deleted-only', request.without_lease && '--without-lease',
    request.with_leased && '--with-leased', request.written_by_undo && '--written-by-undo', request.namespace && `--namespace ${word(request.namespace)}`, '--', selected.length ? word(show(selected)) : "''",
  ].filter(Boolean).join(' ')
}

interface Form { choice: Choice, change: (some: Partial<Choice>) => void }

function Which({ choice, prefix, change }: Form & { prefix: Bytes }) {
  return (
    <>
      <Field label="Keys to undo">
        <select value={choice.oneKey ? 'key' : 'prefix'} onChange={event => change({ oneKey: event.currentTarget.value === 'key' })}>
          <option value="prefix">{prefix.length ? `All keys that begin with ${show(prefix)}` : 'All keys'}</option>
          <option value="key">One key</option>
        </select>
      </Field>
      {choice.oneKey && (
        <Field label="Key" wrong={typedKey(choice.key).wrong} hint="The key may have been deleted.">
          <input class="mono" value={choice.key} onInput={event => change({ key: event.currentTarget.value })} spellcheck={false} autocapitalize="none" autocomplete="off" />
        </Field>
      )}
    </>
  )
}

function When({ choice, wrong, history, change }: Form & { wrong: boolean, history: Reach | undefined }) {
  const since = timeOf(history?.timed)
  return (
    <>
      <Field label="Time" hint={`Choose a time shortly before the mistake, in your time zone.${since ? ` History is available from ${moment(since)}.` : ''}`}>
        <input type="datetime-local" step={1} value={choice.time} onInput={event => change({ time: event.currentTarget.value, revision: '' })} autofocus />
      </Field>
      <Field label="Or a revision" wrong={wrong ? 'Enter a whole number above 0.' : undefined} hint={history && `The oldest available revision is ${count(history.oldest?.revision)}.`}>
        <input class="short" inputMode="numeric" value={choice.revision} onInput={event => change({ revision: event.currentTarget.value, time: '' })} autocomplete="off" />
      </Field>
    </>
  )
}

function Options({ choice, change }: Form) {
  return (
    <>
      <label class="check"><input type="checkbox" checked={choice.deletedOnly} onChange={event => change({ deletedOnly: event.currentTarget.checked })} /> Only restore deleted keys, and Kubernetes objects that are being deleted</label>
      <label class="check"><input type="checkbox" checked={choice.withoutLease} onChange={event => change({ withoutLease: event.currentTarget.checked })} /> Also restore keys whose lease has expired, without a lease</label>
      <label class="check"><input type="checkbox" checked={choice.withLeased} onChange={event => change({ withLeased: event.currentTarget.checked })} /> Also change and delete keys that have a live lease; this can free a held lock</label>
      <details>
        <summary>Kubernetes options{choice.namespace && `: namespace ${choice.namespace}`}</summary>
        <Field label="Namespace" hint="Limits the undo to one Kubernetes namespace and its objects. Leave empty for all keys.">
          <input value={choice.namespace} onInput={event => change({ namespace: event.currentTarget.value.trim() })} spellcheck={false} autocapitalize="none" autocomplete="off" />
        </Field>
      </details>
    </>
  )
}

function Plan({ plan }: { plan: UndoPlan }) {
  const keys = keysOf(plan)
  const examples = plan.examples ?? []
  const left = plan.left?.map((note, i) => <Note key={i} tone="plain" before="Skipped: " note={note} />)
  if (keys === 0) return <><Notice tone="plain" title="There is nothing to undo." />{left}</>
  return (
    <>
      <p>
        <b>{many(keys, 'key')} will change</b> {plan.revisions === '1' ? 'in one revision' : `in ${count(plan.revisions)} revisions, so clients can see intermediate states`}.
        Keys that are modified after this plan was made are skipped.
      </p>
      {plan.warnings?.map((note, i) => <Note key={i} tone="warn" before="" note={note} />)}
      {left}
      <table>
        <thead><tr><th>Keys</th><th class="number">To restore</th><th class="number">To revert</th><th class="number">To delete</th></tr></thead>
        <tbody>
          {plan.directories?.map((one, i) => (
            <tr key={i}>
              <td>{one.further ? many(Number(one.further), 'other directory', 'other directories') : <Key text={one.directory ? show(fromBase64(one.directory)) : '(top)'} />}</td>
              {[one.back, one.changed, one.deleted].map((n, column) => <td key={column} class="number">{count(n)}</td>)}
            </tr>
          ))}
        </tbody>
      </table>
      {examples.length < keys && <p class="faint">Showing {count(examples.length)} of them. To list all, add <code>--dry-run --all FILE</code> to the command below.</p>}
      {examples.map(one => <Example key={one.key} of={one} />)}
    </>
  )
}

function Note({ tone, before, note }: { tone: 'warn' | 'plain', before: string, note: UndoNote }) {
  return (
    <Notice tone={tone} title={`${before}${printable(note.text ?? '')} (${many(Number(note.keys ?? 0), 'key')})`}>
      <ul>{note.examples?.map(key => <li key={key}><Key text={show(fromBase64(key))} /></li>)}</ul>
    </Notice>
  )
}

const tones = { BACK: 'good', CHANGED: 'warn', DELETED: 'bad' } as const

/** actions name what the undo will do to a key, not what happened to the key. */
const actions = { BACK: 'to restore', CHANGED: 'to revert', DELETED: 'to delete' } as const

function Example({ of }: { of: UndoDifference }) {
  const then = fromBase64(of.then), now = fromBase64(of.now)
  const whole = then.length === Number(of.then_bytes ?? 0) && now.length === Number(of.now_bytes ?? 0)
  return (
    <div class="example">
      <p>
        {of.change && <Badge tone={tones[of.change]}>{actions[of.change]}</Badge>} <Key text={show(fromBase64(of.key))} />{' '}
        <span class="faint">{of.object ? printable(of.object) : !whole && 'only the beginning of the value is shown'}</span>
      </p>
      {!of.object && of.now !== of.then && <Difference from={now} to={then} />}
    </div>
  )
}

function Written({ progress }: { progress: UndoProgress }) {
  if (progress.done && !Number(progress.total) && !progress.left?.length) {
    return <Notice tone="plain" title="Nothing was left to write.">An earlier attempt or another client may have undone these changes already.</Notice>
  }
  return (
    <>
      <Notice tone={progress.done ? 'good' : 'plain'} title={`${count(progress.written)} of ${many(Number(progress.total ?? 0), 'key')} written${progress.done ? '' : ' so far'}.`} />
      {progress.left?.map(one => <p key={one.key}>Skipped: <Key text={show(fromBase64(one.key))} />, {printable(one.left ?? '')}</p>)}
    </>
  )
}
