// Dialogs that edit and create keys. Writes compare the mod revision, so concurrent changes are not overwritten.
import { useLayoutEffect, useMemo, useState } from 'preact/hooks'
import { explain } from '../api.ts'
import { decode, encode, equal, read, show, type Bytes } from '../bytes.ts'
import { count } from '../format.ts'
import { Difference } from '../diff.tsx'
import { useAttempt } from '../hooks.ts'
import { readDuration } from '../input.ts'
import { Key } from '../names.tsx'
import { Dialog, Failure, Field, Notice } from '../parts.tsx'
import { Changed, createLeased, newLeaseId, put, type Entry, type Written } from '../store.ts'
import { fromHex, indent, parse, toHex } from '../values.ts'

/** Form converts a value to the text of a textarea and back without loss. */
interface Form { name: 'text' | 'hex', write: (value: Bytes) => string, read: (text: string) => Bytes }

const hex: Form = { name: 'hex', write: toHex, read: fromHex }

/** formOf picks a form that survives a round trip through a textarea, which normalizes line endings to LF. */
function formOf(value: Bytes): Form {
  const text = decode(value)
  if (text === undefined || text.includes('\0')) return hex
  const windows = text.includes('\r\n') && !/[^\r]\n|^\n|\r(?!\n)/.test(text)
  if (text.includes('\r') && !windows) return hex
  return {
    name: 'text', write: bytes => (decode(bytes) ?? '').replaceAll('\r\n', '\n'),
    read: typed => encode(windows ? typed.replaceAll('\n', '\r\n') : typed),
  }
}

export function describeWrite({ revision, already }: Written): string {
  return `${already ? 'Already written' : 'Written'} at revision ${count(revision)}.`
}

function Done({ title, written, close }: { title: string, written: Written, close: () => void }) {
  return (
    <Dialog title={title} close={close}>
      <div class="body"><Notice tone="good" title={describeWrite(written)} /></div>
      <footer><button type="button" class="primary" autofocus onClick={close}>Close</button></footer>
    </Dialog>
  )
}

/** Edit is the dialog for editing a value. It shows a diff before it writes. */
export function Edit({ entry, close }: { entry: Entry, close: () => void }) {
  // The key may change while the user edits, so keep the version that the edit is based on.
  const [base, setBase] = useState(entry)
  const form = useMemo(() => formOf(entry.value), [])
  const [text, setText] = useState(() => form.write(entry.value))
  const [looking, setLooking] = useState(false)
  const attempt = useAttempt()
  const { busy, error } = attempt
  const [written, setWritten] = useState<Written>()
  let value: Bytes | undefined, wrong = ''
  try {
    value = form.read(text)
  } catch (failure) {
    wrong = explain(failure)
  }
  const was = useMemo(() => parse(form.write(entry.value)) !== undefined, [])
  const broken = form.name === 'text' && was && parse(text) === undefined
  const save = () => attempt.run(async () => setWritten(await put(base.key, value as Bytes, base.modified, { keep: true })))
  const newest = error instanceof Changed ? error.now : undefined
  if (written) return <Done title="Edit a value" written={written} close={close} />
  return (
    <Dialog title="Edit a value" wide close={close}>
      <form onSubmit={event => { event.preventDefault(); if (looking) save(); else setLooking(true) }}>
        <div class="body">
          <p><Key text={show(base.key)} /> <span class="faint">as of revision {count(base.modified)}</span></p>
          {looking
            ? <Difference from={base.value} to={value as Bytes} />
            : (
              <Field label={form.name === 'hex' ? 'Value, in hex' : 'Value'} wrong={wrong} hint={broken ? 'The original value was JSON, but this text is not valid JSON.' : undefined}>
                <textarea rows={18} value={text} onInput={event => setText(event.currentTarget.value)} spellcheck={false} autofocus />
              </Field>
              )}
          {looking && broken && <Notice tone="warn" title="The new value is not valid JSON, unlike the original." />}
          <Failure attempt={attempt}>
            {newest
              ? <button type="button" onClick={() => { setBase(newest); attempt.clear() }}>Compare with the new value</button>
              : error instanceof Changed && 'Your text is still here: go back and copy it if you need it.'}
          </Failure>
        </div>
        <footer>
          {!looking && form.name === 'text' && parse(text) !== undefined && <button type="button" class="first" onClick={() => setText(indent(text))}>Format JSON</button>}
          <button type="button" disabled={busy} onClick={looking ? () => setLooking(false) : close}>{looking ? 'Back' : 'Cancel'}</button>
          <button type="submit" class="primary" disabled={busy || value === undefined || equal(value, base.value) || (looking && error instanceof Changed)}>
            {busy ? 'Writing…' : looking ? 'Write' : 'Review changes'}
          </button>
        </footer>
      </form>
    </Dialog>
  )
}

/** Create writes a key that does not exist yet. */
export function Create({ prefix, close }: { prefix: Bytes, close: (made?: Bytes) => void }) {
  const [name, setName] = useState(prefix.length ? show(prefix) : '')
  const [text, setText] = useState('')
  const [seconds, setSeconds] = useState('')
  const attempt = useAttempt()
  const [written, setWritten] = useState<Written>()
  const lease = useMemo(newLeaseId, [name, text, seconds])
  let key: Bytes | undefined, wrong = ''
  try {
    key = read(name)
  } catch (failure) {
    wrong = explain(failure)
  }
  const limited = seconds.trim() !== ''
  const ttl = readDuration(seconds, 's') ?? '0'
  const badTime = limited && (Number(ttl) < 1 || Number(ttl) > 9_000_000_000)
  const save = (event: Event) => {
    event.preventDefault()
    attempt.run(async () => setWritten(await (limited ? createLeased(key as Bytes, encode(text), lease, ttl) : put(key as Bytes, encode(text), '0', { id: '0' }))))
  }
  // An effect does not run if the user has closed this dialog during the write, and may be typing in the next one.
  useLayoutEffect(() => { if (written && !written.already) close(key) }, [written])
  if (written) return <Done title="New key" written={written} close={() => close(key)} />
  return (
    <Dialog title="New key" wide close={() => close()}>
      <form onSubmit={save}>
        <div class="body">
          <Field label="Key" wrong={wrong} hint={'Write non-printable bytes as a Go string: "a\\x00b".'}>
            <input class="mono" value={name} readOnly={attempt.busy} onInput={event => setName(event.currentTarget.value)} spellcheck={false} autocapitalize="none" autocomplete="off" autofocus />
          </Field>
          <Field label="Value"><textarea rows={12} value={text} readOnly={attempt.busy} onInput={event => setText(event.currentTarget.value)} spellcheck={false} /></Field>
          <Field label="Time to live (TTL)" wrong={badTime ? 'Enter a whole number of seconds, or a duration such as 10m.' : undefined} hint="In seconds, or with a unit, as in 1d. The key gets its own lease. Leave empty for a key that never expires.">
            <input class="short" value={seconds} readOnly={attempt.busy} onInput={event => setSeconds(event.currentTarget.value)} autocomplete="off" />
          </Field>
          <Failure attempt={attempt} {...attempt.error instanceof Changed && { title: 'This key already exists. This attempt changed nothing.' }} />
        </div>
        <footer>
          <button type="button" onClick={() => close()}>{attempt.busy ? 'Close' : 'Cancel'}</button>
          <button type="submit" class="primary" disabled={attempt.busy || !key?.length || badTime}>{attempt.busy ? 'Writing…' : 'Create'}</button>
        </footer>
      </form>
    </Dialog>
  )
}
