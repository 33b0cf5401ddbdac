import { useCallback, useEffect, useMemo, useState } from 'preact/hooks'
import { explain } from '../api.ts'
import { encode, equal, fromBase64, printable, read, show, type Bytes } from '../bytes.ts'
import { count, many, size } from '../format.ts'
import { go, href, usePhone } from '../hooks.ts'
import { readNumber } from '../input.ts'
import { commandWith, Key } from '../names.tsx'
import { Doing, Empty, Heading, Notice, Rows } from '../parts.tsx'
import { searchPageKeys, searchStep, type Searched } from '../search.ts'
import { children, countBelow, removeBelow } from '../store.ts'
import type { Tree, TreeNode } from '../types.ts'
import { Changes } from './changes.tsx'
import { About } from './key.tsx'
import { Create } from './edit.tsx'
import { Undo } from './undo.tsx'

/** flat is a separator that is not expected in any key, so that keys are listed without grouping. */
const flat = encode('\0kvd console: no separator\0')

/** Place is what the page lists. If `find` is set, only keys that contain it after the prefix are listed. */
interface Place { prefix: Bytes, separator: string, revision: string, find: string }

/** text parses a key from the URL. A missing parameter is the empty key, and invalid quoting is taken literally. */
function text(from: string | null): Bytes {
  try {
    return read(from ?? '')
  } catch {
    return encode(from ?? '')
  }
}

function where(place: Place, key?: Bytes): string {
  return href('keys', {
    in: place.prefix.length ? show(place.prefix) : undefined, by: place.separator === '/' ? undefined : place.separator || 'none',
    at: place.revision === '0' ? undefined : place.revision, find: place.find, key: key && show(key),
  })
}

export function Keys({ query }: { query: URLSearchParams }) {
  const by = query.get('by')
  const at = query.get('at') ?? '0'
  const shownPrefix = query.get('in') ?? ''
  const shownKey = query.get('key')
  const separator = by === null ? '/' : by === 'none' ? '' : by
  const parsed = readNumber(at)
  const revision = parsed ?? at
  const find = query.get('find') ?? ''
  const place = useMemo<Place>(() => ({ prefix: text(shownPrefix), separator, revision, find }), [shownPrefix, separator, revision, find])
  const key = useMemo(() => shownKey === null ? undefined : text(shownKey), [shownKey])
  const [round, setRound] = useState(0)
  const [deed, setDeed] = useState<'create' | 'delete' | 'undo' | 'changes'>()
  const [undoOnly, setUndoOnly] = useState<string>()
  const undo = (only?: string) => { setUndoOnly(only); setDeed('undo') }
  const refresh = useCallback(() => setRound(old => old + 1), [])
  return (
    <>
      <Heading title="Keys">
        <label class="inline">Separator <input class="tiny" aria-label="Separator; leave empty for a flat list" value={separator} maxLength={16}
          onChange={event => go(where({ ...place, separator: event.currentTarget.value }), true)} /></label>
        <label class="inline">Revision <input class="short" aria-label="Revision; leave empty for the latest" inputMode="numeric" placeholder="latest" value={revision === '0' ? '' : revision}
          onChange={event => go(where({ ...place, revision: event.currentTarget.value.trim() || '0' }), true)} /></label>
        <button type="button" onClick={refresh}>Refresh</button>
        <button type="button" onClick={() => setDeed('changes')}>Recent changes</button>
        <button type="button" onClick={() => undo()}>Undo…</button>
        <button type="button" class="primary" onClick={() => setDeed('create')}>New key</button>
      </Heading>
      <Path place={place} refresh={refresh} remove={() => setDeed('delete')} />
      {parsed === undefined
        ? <Notice tone="bad" title={`“${printable(at)}” is not a revision.`}>Enter a whole number, or leave the field empty for the latest revision.</Notice>
        : (
          <div class={key ? 'split even tall low' : 'tall low'}>
            <Listing key={`${where(place)} ${round}`} place={place} chosen={key} />
            {key && <About key={`${shownKey} ${revision}`} name={key} revision={revision} back={where(place)} changed={refresh} />}
          </div>
          )}
      {deed === 'create' && <Create prefix={place.prefix} close={made => { setDeed(undefined); if (made) { refresh(); go(where(place, made)) } }} />}
      {deed === 'changes' && <Changes prefix={place.prefix} undo={undo} close={() => setDeed(undefined)} />}
      {deed === 'undo' && <Undo prefix={place.prefix} chosen={undoOnly ? undefined : key} revision={revision} only={undoOnly} close={() => { setDeed(undefined); refresh() }} />}
      {deed === 'delete' && <RemoveAll prefix={place.prefix} undo={undo} close={() => { setDeed(undefined); refresh() }} />}
    </>
  )
}

/** Path shows the prefix as an editable field and as breadcrumbs. */
function Path({ place, refresh, remove }: { place: Place, refresh: () => void, remove: () => void }) {
  const current = place.prefix.length ? show(place.prefix) : ''
  const [typed, setTyped] = useState(current)
  const [find, setFind] = useState(place.find)
  useEffect(() => setFind(place.find), [place.find])
  const [wrong, setWrong] = useState('')
  useEffect(() => { setTyped(current); setWrong('') }, [current])
  const parts = useMemo(() => cut(place.prefix, place.separator), [place])
  const look = (event: Event) => {
    event.preventDefault()
    try {
      const to = where({ ...place, prefix: read(typed), find })
      if (to === where(place)) refresh()
      go(to)
      setWrong('')
    } catch (error) {
      setWrong(explain(error))
    }
  }
  return (
    <>
      <form class="path" role="search" onSubmit={look}>
        <input type="search" aria-label="Key prefix" placeholder="Show keys that begin with…" value={typed} onInput={event => setTyped(event.currentTarget.value)} spellcheck={false} autocapitalize="none" autocomplete="off" />
        <input type="search" aria-label="Text in the key" placeholder="…and contain" value={find} onInput={event => setFind(event.currentTarget.value)} spellcheck={false} autocapitalize="none" autocomplete="off" />
        <button type="submit">Show</button>
      </form>
      {wrong && <Notice tone="bad" title={wrong} />}
      <nav class="crumbs" aria-label="Parts of the prefix">
        <a href={where({ ...place, prefix: new Uint8Array() })} aria-current={parts.length === 0 ? 'location' : undefined}>all keys</a>
        {parts.map((part, i) => <a key={i} href={where({ ...place, prefix: part.prefix })} aria-current={i === parts.length - 1 ? 'location' : undefined}><Key text={part.name} /></a>)}
        {/* The button deletes the whole prefix, which is more than a search shows. */}
        {!place.find && place.revision === '0' && place.prefix.length > 0 && <button type="button" class="quiet" onClick={remove}>Delete these keys…</button>}
      </nav>
    </>
  )
}

/** cut splits a prefix into breadcrumb segments. A separator at the start of a segment does not end the segment. */
function cut(prefix: Bytes, separator: string): { name: string, prefix: Bytes }[] {
  const by = encode(separator)
  const parts: { name: string, prefix: Bytes }[] = []
  let from = 0
  for (let at = 1; by.length > 0 && at + by.length <= prefix.length; at++) {
    if (at > from && equal(prefix.slice(at, at + by.length), by)) {
      parts.push({ name: show(prefix.slice(from, at + by.length)), prefix: prefix.slice(0, at + by.length) })
      from = at + by.length
    }
  }
  if (from < prefix.length) parts.push({ name: show(prefix.slice(from)), prefix })
  return parts
}

function join(prefix: Bytes, rest: Bytes): Bytes {
  const key = new Uint8Array(prefix.length + rest.length)
  key.set(prefix)
  key.set(rest, prefix.length)
  return key
}

/** tail returns the part of a prefix after its last separator, which is shown as part of the children's names. */
function tail(prefix: Bytes, separator: string): Bytes {
  const by = encode(separator)
  for (let at = prefix.length - by.length; at >= 0 && by.length > 0; at--) {
    if (equal(prefix.slice(at, at + by.length), by)) return prefix.slice(at + by.length)
  }
  return prefix
}

interface Listed { nodes: TreeNode[], revision: string, next: string, gaps: NonNullable<Tree['gaps']>, examined: number }

function nextPage({ prefix, separator, find }: Place, { revision, next }: Listed, signal: AbortSignal): Promise<Searched> {
  if (find) return searchStep(text(find), revision, next, (at, from) => children(prefix, flat, at, from, signal, searchPageKeys))
  return children(prefix, separator === '' ? flat : encode(separator), revision, next, signal)
}

/** Listing loads the children of a prefix page by page, all at the revision of the first page. */
function Listing({ place, chosen }: { place: Place, chosen: Bytes | undefined }) {
  const [listed, setListed] = useState<Listed>({ nodes: [], revision: place.revision, next: '', gaps: [], examined: 0 })
  const [state, setState] = useState<'asking' | 'resting'>('asking')
  const [error, setError] = useState<unknown>()
  const phone = usePhone()
  useEffect(() => {
    if (state !== 'asking') return
    const asking = new AbortController()
    nextPage(place, listed, asking.signal).then(page => {
      setListed(old => ({
        nodes: old.nodes.concat(page.nodes ?? []), revision: page.revision ?? old.revision, next: page.next ?? '',
        gaps: old.gaps.concat(page.gaps ?? []), examined: old.examined + (page.examined ?? 0),
      }))
      // An empty page may be followed by more pages. A search continues only on request.
      if (place.find || page.nodes?.length || !page.next) setState('resting')
      setError(undefined)
    }, (failure: unknown) => {
      if (!asking.signal.aborted) { setError(failure); setState('resting') }
    })
    return () => asking.abort()
  }, [state, state === 'asking' ? listed.next : ''])
  const more = useCallback(() => { if (!place.find && listed.next && error === undefined) setState('asking') }, [listed.next, error])

  if (error !== undefined && listed.nodes.length === 0) {
    return <Notice tone="bad" title={explain(error)}><button type="button" onClick={() => setState('asking')}>Retry</button></Notice>
  }
  if (listed.nodes.length === 0 && !place.find) {
    if (state === 'asking') return <div class="waiting" role="status">Loading…</div>
    return (
      <div>
        <Gaps gaps={listed.gaps} />
        {listed.gaps.length === 0 && <Empty>{place.prefix.length ? <>No keys have this prefix. <a href={where(place, place.prefix)}>Show this key’s history</a></> : 'There are no keys, or you do not have permission to read any.'}</Empty>}
      </div>
    )
  }
  return (
    <div class="listing">
      <Gaps gaps={listed.gaps} />
      <Rows items={listed.nodes} height={phone ? 56 : 37} name="Keys" end={more}
        head={<tr><th>Name</th><th class="number roomy optional">Keys</th><th class="number">Size</th><th class="number roomy optional">Mod revision</th></tr>}
        row={node => <Node key={node.name ?? ''} node={node} place={place} chosen={chosen} />} />
      <p class="faint below">
        {place.find && state === 'asking' ? 'Searching…' : `${extent(listed, place)} at revision ${count(listed.revision)}`}
        {place.find && listed.next && error === undefined && <> <button type="button" disabled={state === 'asking'} onClick={() => setState('asking')}>Search more keys</button></>}
        {error !== undefined && <>. {explain(error)} <button type="button" class="quiet" onClick={() => { setError(undefined); setState('asking') }}>Retry</button></>}
      </p>
    </div>
  )
}

function extent({ nodes, next, examined }: Listed, { find }: Place): string {
  if (find) return `${many(nodes.length, 'match', 'matches')} in ${next ? 'the first ' : ''}${many(examined, 'key')}`
  return next ? `The first ${count(nodes.length)}` : many(nodes.length, 'entry', 'entries')
}

function Gaps({ gaps }: { gaps: NonNullable<Tree['gaps']> }) {
  if (gaps.length === 0) return null
  return (
    <Notice tone="warn" title="Some keys could not be listed.">
      <ul>{gaps.map((gap, i) => <li key={i}>From {show(fromBase64(gap.start))} to {gap.end ? show(fromBase64(gap.end)) : '(end)'}: {printable(explain(gap.why ?? ''))}</li>)}</ul>
    </Notice>
  )
}

function Node({ node, place, chosen }: { node: TreeNode, place: Place, chosen: Bytes | undefined }) {
  const name = fromBase64(node.name)
  const path = join(place.prefix, name)
  const whole = join(tail(place.prefix, place.separator), name)
  const title = whole.length ? show(whole) : '(this key)'
  const current = node.key === true && chosen !== undefined && equal(path, chosen)
  // A node that is both a key and a prefix of other keys links to both.
  const into = where({ ...place, prefix: path })
  const target = node.key ? where(place, path) : into
  const keys = node.children ? `${count(node.keys)}${node.at_least ? '+' : ''}` : ''
  return (
    <tr class={current ? 'chosen' : ''} onClick={event => { if (!(event.target instanceof Element && event.target.closest('a'))) go(target) }}>
      <td class="border">
        <a href={target} aria-current={current || undefined} class={node.key ? '' : 'folder'}><Key text={title} /></a>
        {node.key && node.children && name.length > 0 && <a class="faint into" href={into}>and below</a>}
      </td>
      <td class="number roomy optional">{keys}</td>
      <td class="number">{node.estimated ? '~' : ''}{size(node.key && !node.children ? node.value_bytes : node.bytes)}{keys && <small class="line narrow">{keys} keys</small>}</td>
      <td class="number roomy optional">{node.key ? count(node.mod_revision) : ''}</td>
    </tr>
  )
}

/** RemoveAll is the dialog that deletes all keys with a prefix. It shows their count first. */
function RemoveAll({ prefix, undo, close }: { prefix: Bytes, undo: (revision: string) => void, close: () => void }) {
  const [deletedAt, setDeletedAt] = useState<string>()
  const [number, setNumber] = useState<number>()
  const [error, setError] = useState<unknown>()
  useEffect(() => {
    const asking = new AbortController()
    countBelow(prefix, asking.signal).then(setNumber, (failure: unknown) => { if (!asking.signal.aborted) setError(failure) })
    return () => asking.abort()
  }, [prefix])
  const name = show(prefix)
  return (
    <Doing close={close} ready={number !== undefined && number > 0} deed={{
      title: 'Delete all keys with a prefix', button: number ? `Delete ${many(number, 'key')}` : 'Delete', danger: true, confirm: name,
      command: commandWith('kvctl del --prefix', prefix),
      what: error !== undefined
        ? <Notice tone="bad" title={explain(error)} />
        : number === undefined
          ? <p>Counting the keys…</p>
          : <p><b>{many(number, 'key')}</b> {number === 1 ? 'begins' : 'begin'} with <Key text={name} />{number > 0 && '. All keys with this prefix are deleted at once, including any that are created before you confirm'}.</p>,
      act: async () => {
        const { deleted, revision } = await removeBelow(prefix)
        setDeletedAt(revision)
        return deleted > 0 ? `${many(deleted, 'key')} deleted.` : 'The keys were already deleted.'
      },
      undo: deletedAt ? () => undo(deletedAt) : undefined,
    }} />
  )
}

