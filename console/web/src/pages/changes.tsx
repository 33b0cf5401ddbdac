// The dialog that lists recent changes under a prefix.
import { useState } from 'preact/hooks'
import { explain, forbidden } from '../api.ts'
import { printable, show, type Bytes } from '../bytes.ts'
import { recentChanges, type RecentChanges } from '../changes.ts'
import { count, many, moment, spans } from '../format.ts'
import { usePoll } from '../hooks.ts'
import { Key } from '../names.tsx'
import { Badge, Dialog, Field, Notice } from '../parts.tsx'

export function Changes({ prefix, undo, close }: { prefix: Bytes, undo: (revision: string) => void, close: () => void }) {
  const [seconds, setSeconds] = useState(600)
  const { data, error } = usePoll(signal => recentChanges(prefix, seconds, signal), 0, [seconds])
  return (
    <Dialog title="Recent changes" wide close={close}>
      <div class="body undo">
        <p>{prefix.length ? <>Keys that begin with <Key text={show(prefix)} /></> : <b>All keys</b>}</p>
        <Field label="Time range">
          <select value={seconds} onChange={event => setSeconds(Number(event.currentTarget.value))}>
            {Object.entries({ 60: 'Last minute', ...spans }).map(([value, name]) => <option key={value} value={value}>{name}</option>)}
          </select>
        </Field>
        {error !== undefined
          ? <Notice tone="bad" title={explain(error)}>{forbidden(error) && 'This list requires permission to read and write all keys with the prefix.'}</Notice>
          : data ? <List changes={data} undo={undo} /> : <div class="waiting" role="status">Loading…</div>}
      </div>
      <footer><button type="button" onClick={close}>Close</button></footer>
    </Dialog>
  )
}

function List({ changes: { since, plan, latest }, undo }: { changes: RecentChanges, undo: (revision: string) => void }) {
  // The plan counts what an undo would do, which is the opposite of what happened.
  const { back: deleted, changed: modified, deleted: created } = plan.total ?? {}
  const revisions = latest.filter((one, i) => one.modified !== latest[i - 1]?.modified)
  return (
    <>
      <p>
        Net change since {since ? moment(since) : 'the start of the history'}: <b>{count(deleted)} deleted, {count(modified)} modified, {count(created)} created.</b>
      </p>
      <p class="faint">The list is a sample, and can miss short-lived keys. Undo… first shows how many keys a revision changed.</p>
      {plan.left?.map(note => <p key={note.text} class="faint">Not included: {many(Number(note.keys ?? 0), 'key')}, {printable(note.text ?? '')}.</p>)}
      {revisions.map(({ modified: revision, at, writer }) => (
        <section key={revision} class="change">
          <header>
            <h3>Revision {count(revision)}</h3>
            <small>{[at && moment(at), writer].filter(Boolean).join(' · ')}</small>
            <button type="button" onClick={() => undo(revision)}>Undo…</button>
          </header>
          {latest.filter(one => one.modified === revision).map(one => (
            <p key={show(one.key)}>
              <Badge tone={one.deleted ? 'bad' : 'plain'}>{one.deleted ? 'deleted' : one.version === '1' ? 'created' : 'modified'}</Badge> <Key text={show(one.key)} />
            </p>
          ))}
        </section>
      ))}
    </>
  )
}
