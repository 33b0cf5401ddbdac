// Dialogs that edit and create keys. Writes compare the mod revision, so concurrent changes are not overwritten.
import { useMemo, useState } from 'preact/hooks'
import { explain } from '../api.ts'
import { decode, encode, equal, read, show, type Bytes } from '../bytes.ts'
import { count } from '../format.ts'
import { Difference } from '../diff.tsx'
import { Key } from '../names.tsx'
import { Dialog, Field, Notice } from '../parts.tsx'
import { Changed, get, grant, put, type Entry } from '../store.ts'
import { fromHex, indent, parse, plain, toHex } from '../values.ts'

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

/**
 * readable formats both values for the diff. If they differ only in formatting, it returns the editor's text
 * instead.
 */
function readable(from: Bytes, to: Bytes, form: Form): { from: string, to: string } {
  const laidOut = { from: plain(from), to: plain(to) }
  return laidOut.from === laidOut.to ? { from: form.write(from), to: form.write(to) } : laidOut
}

/** Edit is the dialog for editing a value. It shows a diff before it writes. */
export function Edit({ entry, close }: { entry: Entry, close: () => void }) {
  // The key may change while the user edits, so keep the version that the edit is based on.
  const [base, setBase] = useState(entry)
  const form = useMemo(() => formOf(entry.value), [])
  const [text, setText] = useState(() => form.write(entry.value))
  const [looking, setLooking] = useState(false)
  const [busy, setBusy] = useState(false)
  const [error, setError] = useState<unknown>()
  const [done, setDone] = useState('')
  let value: Bytes | undefined, wrong = ''
  try {
    value = form.read(text)
  } catch (failure) {
    wrong = explain(failure)
  }
  const was = useMemo(() => parse(form.write(entry.value)) !== undefined, [])
  const broken = form.name === 'text' && was && parse(text) === undefined
  const save = async () => {
    setBusy(true)
    setError(undefined)
    try {
      setDone(`Written at revision ${count(await put(base.key, value as Bytes, base.modified, { keep: true }))}.`)
    } catch (failure) {
      setError(failure)
    }
    setBusy(false)
  }
  const again = async () => {
    const { entry: newest } = await get(base.key)
    if (newest) {
      setBase(newest)
      setError(undefined)
    } else {
      setError(new Error('The key was deleted in the meantime. Your text is still here: copy it if you need it.'))
    }
  }
  if (done) {
    return (
      <Dialog title="Edit a value" close={close}>
        <div class="body"><Notice tone="good" title={done} /></div>
        <footer><button type="button" class="primary" autofocus onClick={close}>Close</button></footer>
      </Dialog>
    )
  }
  return (
    <Dialog title="Edit a value" wide close={close}>
      <form onSubmit={event => { event.preventDefault(); if (looking) void save(); else setLooking(true) }}>
        <div class="body">
          <p><Key text={show(base.key)} /> <span class="faint">as of revision {count(base.modified)}</span></p>
          {looking
            ? <Difference {...readable(base.value, value as Bytes, form)} />
            : (
              <Field label={form.name === 'hex' ? 'Value, in hex' : 'Value'} wrong={wrong} hint={broken ? 'The original value was JSON, but this text is not valid JSON.' : undefined}>
                <textarea rows={18} value={text} onInput={event => setText(event.currentTarget.value)} spellcheck={false} autofocus />
              </Field>
              )}
          {looking && broken && <Notice tone="warn" title="The new value is not valid JSON, unlike the original." />}
          {error !== undefined && (
            <Notice tone="bad" title={explain(error)}>
              {error instanceof Changed && <button type="button" onClick={() => { again().catch(setError) }}>Compare with the new value</button>}
            </Notice>
          )}
        </div>
        <footer>
          {!looking && form.name === 'text' && parse(text) !== undefined && <button type="button" class="first" onClick={() => setText(indent(text))}>Format JSON</button>}
          <button type="button" onClick={looking ? () => setLooking(false) : close}>{looking ? 'Back' : 'Cancel'}</button>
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
  const [busy, setBusy] = useState(false)
  const [error, setError] = useState<unknown>()
  let key: Bytes | undefined, wrong = ''
  try {
    key = read(name)
  } catch (failure) {
    wrong = explain(failure)
  }
  const limited = seconds.trim() !== ''
  const spell = Number(seconds)
  const badTime = limited && (!Number.isInteger(spell) || spell < 1 || spell > 9_000_000_000)
  const save = async (event: Event) => {
    event.preventDefault()
    setBusy(true)
    setError(undefined)
    try {
      await put(key as Bytes, encode(text), '0', { id: limited ? await grant(spell) : '0' })
      close(key)
    } catch (failure) {
      setError(failure instanceof Changed ? new Error('This key already exists. Nothing was written.') : failure)
      setBusy(false)
    }
  }
  return (
    <Dialog title="New key" wide close={() => close()}>
      <form onSubmit={save}>
        <div class="body">
          <Field label="Key" wrong={wrong} hint={'Write non-printable bytes as a Go string: "a\\x00b".'}>
            <input class="mono" value={name} onInput={event => setName(event.currentTarget.value)} spellcheck={false} autocapitalize="none" autocomplete="off" autofocus />
          </Field>
          <Field label="Value"><textarea rows={12} value={text} onInput={event => setText(event.currentTarget.value)} spellcheck={false} /></Field>
          <Field label="Time to live (TTL)" wrong={badTime ? 'Enter a whole number of seconds.' : undefined} hint="In seconds. The key gets its own lease. Leave empty for a key that never expires.">
            <input class="short" inputMode="numeric" value={seconds} onInput={event => setSeconds(event.currentTarget.value)} autocomplete="off" />
          </Field>
          {error !== undefined && <Notice tone="bad" title={explain(error)} />}
        </div>
        <footer>
          <button type="button" onClick={() => close()}>Cancel</button>
          <button type="submit" class="primary" disabled={busy || !key?.length || badTime}>{busy ? 'Writing…' : 'Create'}</button>
        </footer>
      </form>
    </Dialog>
  )
}
