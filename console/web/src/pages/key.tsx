// The details panel for a key: its value, history and actions.
import { useEffect, useMemo, useRef, useState } from 'preact/hooks'
import { explain } from '../api.ts'
import { show, type Bytes } from '../bytes.ts'
import { count, id, moment, size, span } from '../format.ts'
import { usePoll } from '../hooks.ts'
import { Difference } from '../diff.tsx'
import { isKubernetes } from '../kubernetes.ts'
import { commandWith, Key } from '../names.tsx'
import { Aside, Badge, Doing, Empty, Facts, Notice } from '../parts.tsx'
import { versions, type Version } from '../past.ts'
import { get, leaseLeft, put, remove, type Entry } from '../store.ts'
import { formatNames, shown, type Format } from '../values.ts'
import { describeWrite, Edit } from './edit.tsx'

export function About({ name, revision, back, changed }: { name: Bytes, revision: string, back: string, changed: () => void }) {
  const polled = usePoll(signal => get(name, revision, signal), revision === '0' ? 5000 : 0)
  const title = <Key text={show(name)} />
  // If the key is deleted while the panel is open, keep showing its last value and the action's result.
  const last = useRef<Entry | undefined>(undefined)
  // The Restore dialog is kept here, because the panel's content is replaced when the key comes into existence.
  const [restoring, setRestoring] = useState<Entry>()
  if (!polled.data) {
    return (
      <Aside title={title} back={back}>
        {polled.error === undefined
          ? <div class="waiting" role="status">Loading…</div>
          : <Notice tone="bad" title={explain(polled.error)} />}
      </Aside>
    )
  }
  const { entry } = polled.data
  if (entry) last.current = entry
  const refresh = () => { polled.refresh(); changed() }
  return (
    <Aside title={title} back={back}>
      {polled.error !== undefined && <Notice tone="warn" title={explain(polled.error)} />}
      {!entry && <Empty>{revision === '0' ? last.current ? 'The key was deleted. This is its last value.' : 'This key does not exist.' : 'This key did not exist at this revision.'}</Empty>}
      {last.current
        ? <Found entry={last.current} gone={!entry} old={revision !== '0'} restore={setRestoring} changed={refresh} />
        : <Past name={name} newest="" restore={setRestoring} />}
      {restoring && <Restore entry={restoring} close={() => { setRestoring(undefined); refresh() }} />}
    </Aside>
  )
}

function Found({ entry, gone, old, restore, changed }: { entry: Entry, gone: boolean, old: boolean, restore: (entry: Entry) => void, changed: () => void }) {
  // A dialog acts on the version that was shown when it opened. The poll keeps replacing `entry`.
  const [deed, setDeed] = useState<{ kind: 'edit' | 'delete', entry: Entry }>()
  const [tab, setTab] = useState<'value' | 'history'>('value')
  const close = () => { setDeed(undefined); changed() }
  return (
    <>
      <Facts facts={[
        ['Modified', `at revision ${count(entry.modified)}, ${entry.version === '1' ? 'when it was created' : `version ${count(entry.version)}, created at revision ${count(entry.created)}`}`],
        ['Stored by', isKubernetes(entry.value) && 'Kubernetes; edit it with kubectl, which validates your changes'],
        ['Lease', entry.lease !== '0' && <Lease key={entry.lease} lease={entry.lease} />],
      ]} />
      <div class="tabs" role="tablist">
        {(['value', 'history'] as const).map(one => (
          <button key={one} type="button" role="tab" aria-selected={tab === one} onClick={() => setTab(one)}>{one === 'value' ? 'Value' : 'History'}</button>
        ))}
      </div>
      {tab === 'value' ? <Value value={entry.value} /> : <Past name={entry.key} newest={gone ? '' : entry.modified} restore={restore} />}
      <div class="deeds">
        {old || gone
          ? <button type="button" onClick={() => restore(entry)}>Restore this value</button>
          : (
            <>
              {!isKubernetes(entry.value) && <button type="button" onClick={() => setDeed({ kind: 'edit', entry })}>Edit</button>}
              <button type="button" onClick={() => setDeed({ kind: 'delete', entry })}>Delete</button>
            </>
            )}
      </div>
      {deed?.kind === 'edit' && <Edit entry={deed.entry} close={close} />}
      {deed?.kind === 'delete' && <Delete entry={deed.entry} undo={() => { setDeed(undefined); restore(deed.entry) }} close={close} />}
    </>
  )
}

function Delete({ entry, undo, close }: { entry: Entry, undo: () => void, close: () => void }) {
  return (
    <Doing close={close} deed={{
      title: 'Delete a key', button: 'Delete', danger: true, command: commandWith('kvctl del', entry.key), undo,
      what: <p><b>One key</b> will be deleted: <Key text={show(entry.key)} />. It is not deleted if it has changed since revision {count(entry.modified)}.</p>,
      act: async () => await remove(entry.key, entry.modified) ? 'The key was deleted.' : 'The key was already deleted.',
    }} />
  )
}

/** Lease counts down the time that a key has left. */
function Lease({ lease }: { lease: string }) {
  const polled = usePoll(signal => leaseLeft(lease, signal), 2000)
  const left = Number(polled.data?.TTL ?? 0)
  return (
    <>
      <code>{id(lease)}</code>{' '}
      {polled.data && (left > 0 ? <Badge>{span(left)} left of {span(polled.data.grantedTTL)}</Badge> : <Badge tone="warn">expiring</Badge>)}
    </>
  )
}

/** first is the number of characters that are shown until the user clicks "Show all". */
const first = 200_000

export function Value({ value }: { value: Bytes }) {
  const forms = useMemo(() => shown(value), [value])
  const [wanted, setWanted] = useState<Format>()
  const [whole, setWhole] = useState(false)
  const format = wanted && forms.formats.includes(wanted) ? wanted : forms.formats[0] as Format
  const text = useMemo(() => forms.as(format), [forms, format])
  if (value.length === 0) return <Empty>The value is empty.</Empty>
  return (
    <div class="value">
      <div class="formats">
        {forms.formats.map(one => <button key={one} type="button" class="quiet" aria-pressed={one === format} onClick={() => setWanted(one)}>{formatNames[one]}</button>)}
        <span class="faint">{size(value.length)}</span>
      </div>
      <pre tabIndex={0} aria-label="Value">{whole ? text : text.slice(0, first)}</pre>
      {!whole && text.length > first && <button type="button" onClick={() => setWhole(true)}>Show all</button>}
    </div>
  )
}

/** Past lists a key's versions, each with its writer and its diff. It reloads when `newest` changes. */
function Past({ name, newest, restore }: { name: Bytes, newest: string, restore: (entry: Entry) => void }) {
  const [listed, setListed] = useState<{ of: string, all: Version[], next: string | undefined }>()
  const [asked, setAsked] = useState(1)
  const [busy, setBusy] = useState(true)
  const [error, setError] = useState<unknown>()
  const [chosen, setChosen] = useState<string>()
  useEffect(() => {
    const asking = new AbortController()
    const known = listed?.of === newest ? listed : undefined
    setBusy(true)
    versions(name, known?.next ?? '0', asking.signal).then(({ found, next }) => {
      setListed({ of: newest, all: (known?.all ?? []).concat(found), next })
      setBusy(false)
      setError(undefined)
    }, (failure: unknown) => { if (!asking.signal.aborted) { setError(failure); setBusy(false) } })
    return () => asking.abort()
  }, [asked, newest])
  const all = listed?.all ?? []
  const open = chosen ?? (newest || all.find(one => !one.deleted)?.modified)
  return (
    <div class="past">
      <ol>
        {all.map((one, i) => {
          const before = all[i + 1]
          return (
            <li key={one.modified}>
              <button type="button" class="quiet" aria-expanded={open === one.modified} onClick={() => setChosen(open === one.modified ? '' : one.modified)}>
                Revision {count(one.modified)}<span class="faint">{one.deleted ? 'deleted' : one.version === '1' ? 'created' : size(one.value.length)}</span>
              </button>
              <small class="writer">{[one.at && moment(one.at), one.writer].filter(Boolean).join(' · ')}</small>
              {open === one.modified && (
                <div class="version">
                  <VersionView version={one} before={before} />
                  {i > 0 && !one.deleted && <button type="button" onClick={() => restore(one)}>Restore this value</button>}
                </div>
              )}
            </li>
          )
        })}
      </ol>
      {busy && <div class="waiting" role="status">Loading…</div>}
      {error !== undefined && <Notice tone="bad" title={explain(error)} />}
      {!busy && listed?.next && <button type="button" onClick={() => setAsked(asked + 1)}>Load older versions</button>}
      {!busy && !listed?.next && all.length > 0 && all.at(-1)?.version !== '1' && <p class="faint">Older versions are outside the retention window.</p>}
    </div>
  )
}

/** VersionView shows what a version has changed, or its whole value. */
function VersionView({ version, before }: { version: Version, before: Version | undefined }) {
  const [whole, setWhole] = useState(false)
  if (!before || before.deleted) return version.deleted ? null : <Value value={version.value} />
  return (
    <>
      {!version.deleted && (
        <div class="formats">
          <button type="button" class="quiet" aria-pressed={!whole} onClick={() => setWhole(false)}>Changes</button>
          <button type="button" class="quiet" aria-pressed={whole} onClick={() => setWhole(true)}>Whole value</button>
        </div>
      )}
      {whole ? <Value value={version.value} /> : <Difference from={before.value} to={version.value} />}
    </>
  )
}

/** Restore is the dialog that overwrites a key's current value with an old one. */
function Restore({ entry, close }: { entry: Entry, close: () => void }) {
  const polled = usePoll(signal => get(entry.key, '0', signal), 0)
  const current = polled.data?.entry
  return (
    <Doing close={close} ready={polled.data !== undefined} deed={{
      title: `Restore the value of revision ${count(entry.modified)}`, button: 'Restore',
      what: polled.error !== undefined
        ? <Notice tone="bad" title={explain(polled.error)} />
        : !polled.data
            ? <p>Loading…</p>
            : current
              ? <><p>Changes to <Key text={show(entry.key)} />:</p><Difference from={current.value} to={entry.value} /></>
              : <p><Key text={show(entry.key)} /> no longer exists. It will be created again, without a lease.</p>,
      act: async () => {
        const written = await put(entry.key, entry.value, current?.modified ?? '0', current ? { keep: true } : { id: '0' })
        return written.already ? describeWrite(written) : `The value was restored at revision ${count(written.revision)}.`
      },
    }} />
  )
}
