import { useCallback, useRef, useState } from 'preact/hooks'
import { ApiError, byKvctl, call, codes, explain } from '../api.ts'
import { compare, encode, fromBase64, printable, read, show, toBase64, type Bytes } from '../bytes.ts'
import { count, many, rate, size } from '../format.ts'
import { go, href, usePoll } from '../hooks.ts'
import { bound, byName, commandWith, condition, Key, memberName, nameIn, word } from '../names.tsx'
import { Answered, Aside, Badge, Doing, Empty, Facts, Field, Heading, Notice, Rows, Search } from '../parts.tsx'
import { inTenant } from '../tenancy.ts'
import { Scheduled } from './operations.tsx'
import type { Member, MemberStatus, Shard } from '../types.ts'

interface Both { shard: Shard, members: MemberStatus[] }

/** Listed is the loaded page of shards around the visible rows. */
interface Listed { shards: Shard[], offset: number, total: number }

const orders = { KEY: 'By key', BUSIEST: 'Busiest first', LARGEST: 'Largest first', TROUBLED: 'Unhealthy first' } as const
type Order = keyof typeof orders

/** page is the number of shards per request. Page offsets are multiples of step. */
const page = 150
const step = 50

interface Wish { find: string, order: Order, offset: number }

async function list({ find, order, offset }: Wish, signal: AbortSignal): Promise<Listed> {
  const { shards = [], total } = await call<{ shards?: Shard[], total?: number }>('shardadmin/list', { find: toBase64(typed(find)), order, offset, limit: page }, signal)
  return { shards, offset, total: total ?? 0 }
}

/** typed parses the search text. An incomplete Go string literal is taken as plain text. */
function typed(text: string): Bytes {
  try {
    return read(text.trim())
  } catch {
    return encode(text.trim())
  }
}

export function Shards({ query }: { query: URLSearchParams }) {
  const [find, setFind] = useState('')
  const [order, setOrder] = useState<Order>(query.get('show') === 'troubled' ? 'TROUBLED' : 'KEY')
  const [rebalance, setRebalance] = useState(false)
  const wish = useRef<Wish>({ find, order, offset: 0 })
  const polled = usePoll(signal => list(wish.current, signal), 4000)
  const chosen = query.get('id')
  // Keep showing the current list until the response to the new query arrives.
  const want = (change: Partial<Wish>) => {
    wish.current = { ...wish.current, offset: 0, ...change }
    polled.refresh()
  }
  const seen = useCallback((first: number, last: number) => {
    const { offset } = wish.current
    if (first >= offset && last <= offset + page) return
    wish.current.offset = Math.max(0, Math.floor((first - step) / step) * step)
    polled.refresh()
  }, [])
  return (
    <>
      <Heading title="Shards" polled={polled}>
        <Search label="Find a shard by key, ID or member" hint="Key, ID or member" value={find} change={to => { setFind(to); want({ find: to }) }} />
        <select aria-label="Order" value={order} onChange={event => { const to = event.currentTarget.value as Order; setOrder(to); want({ order: to }) }}>
          {Object.entries(orders).map(([value, name]) => <option key={value} value={value}>{name}</option>)}
        </select>
        <button type="button" onClick={() => setRebalance(true)}>Rebalance</button>
      </Heading>
      <Answered polled={polled}>
        {listed => (
          <div class={chosen ? 'split tall' : 'tall'}>
            {listed.total === 0
              ? <Empty>No shard matches that key, ID or member name.</Empty>
              : (
                <Rows key={order + find} items={listed.shards} offset={listed.offset} total={listed.total} height={37} name="Shards" seen={seen} head={
                  <tr><th>ID</th><th>From key</th><th class="roomy">To key</th><th>Owner</th><th class="roomy">Replicas</th><th class="number optional" title="One replica with its history, after compression. Recent writes count uncompressed.">On disk</th><th class="number">Keys</th><th class="number optional">Reads/s</th><th class="number optional">Writes/s</th><th>Phase</th></tr>
                } row={one => <Row key={one.id} shard={one} chosen={one.id === chosen} />} />
                )}
            {chosen && <About key={chosen} id={chosen} split={query.get('split') ?? ''} changed={polled.refresh} />}
          </div>
        )}
      </Answered>
      {rebalance && (
        <Doing close={() => { setRebalance(false); polled.refresh() }} deed={{
          title: 'Rebalance', button: 'Run now', command: 'kvctl shard rebalance',
          what: <><p>Runs the cluster’s automatic operations now instead of at the next check: repairing and rebalancing replicas, splitting large shards and transferring ownerships. Only operations that are enabled in the settings run.</p><Scheduled /></>,
          act: async () => {
            const { decisions } = await call<{ decisions?: string[] }>('shardadmin/rebalance')
            return decisions?.length ? <ul>{decisions.map((one, i) => <li key={i}>{printable(one)}</li>)}</ul> : 'There is nothing to do.'
          },
        }} />
      )}
    </>
  )
}

/** useShard polls one shard and the list of members that could hold its replicas. */
function useShard(id: string) {
  return usePoll(async (signal): Promise<Both | undefined> => {
    const [shown, list] = await Promise.all([
      call<{ shard?: Shard }>('shardadmin/show', { id }, signal).catch((error: unknown) => {
        if (error instanceof ApiError && error.code === codes.notFound) return undefined
        throw error
      }),
      // A serializable member list is served locally, so it works without quorum.
      call<{ members?: Member[] }>('cluster/member/list', { linearizable: false }, signal),
    ])
    if (!shown?.shard) return undefined
    const shard = shown.shard
    const members = (list.members ?? []).map((one): MemberStatus => ({
      member_id: one.ID, up: !shard.replicas?.some(replica => replica.member_id === one.ID && replica.down),
      ...(one.name && { name: one.name }), ...(one.isLearner && { learner: true }),
    }))
    return { shard, members: members.sort(byName) }
  }, 4000, [id])
}

/** holds reports whether a key is in a shard's range. */
function holds(shard: Shard, key: Bytes): boolean {
  if (shard.start_internal || compare(fromBase64(shard.start), key) > 0) return false
  return shard.end_internal === true || !shard.end || compare(key, fromBase64(shard.end)) < 0
}

function Row({ shard, chosen }: { shard: Shard, chosen: boolean }) {
  const troubled = (shard.replicas ?? []).filter(one => condition(one) !== '')
  return (
    <tr class={chosen ? 'chosen' : ''} onClick={event => { if (!(event.target instanceof HTMLAnchorElement)) go(href('shards', { id: shard.id })) }}>
      <td><a href={href('shards', { id: shard.id })} aria-current={chosen || undefined}>{shard.id}</a></td>
      <td class="border"><Key text={bound(shard.start, shard.start_internal, 'start')} /></td>
      <td class="border roomy"><Key text={bound(shard.end, shard.end_internal, 'end')} /></td>
      <td>{shard.owner_member_id ? memberName(shard.owner_member_name, shard.owner_member_id) : <Badge tone="bad">none</Badge>}</td>
      <td class="roomy">{(shard.replicas ?? []).length}{troubled.length > 0 && <> <Badge tone="warn">{troubled.map(one => `${memberName(one.member_name, one.member_id)} ${condition(one)}`).join(', ')}</Badge></>}</td>
      <td class="number optional">{size(shard.size_bytes)}</td>
      <td class="number">{Number(shard.keys ?? 0) < 0 ? '?' : count(shard.keys)}</td>
      <td class="number optional">{rate(shard.traffic?.reads)}</td>
      <td class="number optional">{rate(shard.traffic?.writes)}</td>
      <td><Phase shard={shard} /></td>
    </tr>
  )
}

function Phase({ shard }: { shard: Shard }) {
  if (shard.operation) return <Badge tone="warn">{printable(shard.operation)}</Badge>
  return <Badge tone={shard.phase === 'serving' ? 'good' : 'warn'}>{printable(shard.phase ?? 'unknown')}</Badge>
}

type Deeds = 'split' | 'merge' | 'transfer' | 'move' | 'rebuild' | 'cancel'

function About({ id, split, changed }: { id: string, split: string, changed: () => void }) {
  const polled = useShard(id)
  return (
    <Aside title={`Shard ${id}`} back={href('shards')}>
      <Answered polled={polled}>
        {both => both ? <Found {...both} split={split} changed={() => { polled.refresh(); changed() }} /> : <Empty>This shard no longer exists. It was merged into a neighbor.</Empty>}
      </Answered>
    </Aside>
  )
}

function Found({ shard, members, split, changed }: Both & { split: string, changed: () => void }) {
  const [deed, setDeed] = useState<Deeds | undefined>(split ? 'split' : undefined)
  const replicas = [...shard.replicas ?? []].sort((a, b) => memberName(a.member_name, a.member_id).localeCompare(memberName(b.member_name, b.member_id), 'en', { numeric: true }))
  return (
    <>
      <p><Phase shard={shard} /></p>
      {shard.explanation && <Notice tone="warn" title={printable(shard.explanation)} />}
      <Facts facts={[
        ['From key', <Key text={bound(shard.start, shard.start_internal, 'start')} />],
        ['To key', <Key text={bound(shard.end, shard.end_internal, 'end')} />],
        ['Keys', Number(shard.keys ?? 0) < 0 ? 'unknown' : <>{count(shard.keys)} in {size(shard.size_bytes)} on disk<small class="line"><a href={href('space')}>Space</a> shows sizes before compression.</small></>],
        ['Requests', `${rate(shard.traffic?.reads)} reads/s, ${rate(shard.traffic?.writes)} writes/s`],
        ['Owner', shard.owner_member_id ? memberName(shard.owner_member_name, shard.owner_member_id) : 'none'],
        ['Preferred owner', shard.preferred_owner_member_id && nameIn(members, shard.preferred_owner_member_id)],
        ['Replicas', <ul>{replicas.map(one => (
          <li key={one.replica_id}><a href={href('members', { id: one.member_id })}>{memberName(one.member_name, one.member_id)}</a> {condition(one) && <Badge tone="warn">{condition(one)}</Badge>}</li>
        ))}</ul>],
        ['Generation', count(shard.generation)],
      ]} />
      <div class="deeds">
        {shard.operation
          ? <button type="button" onClick={() => setDeed('cancel')}>Cancel operation</button>
          : (
            <>
              <button type="button" onClick={() => setDeed('split')}>Split</button>
              {(shard.end || shard.end_internal) && <button type="button" onClick={() => setDeed('merge')}>Merge</button>}
              <button type="button" onClick={() => setDeed('transfer')}>Transfer</button>
              {!inTenant() && <button type="button" onClick={() => setDeed('move')}>Move</button>}
              {(!inTenant() || byKvctl()) && <button type="button" onClick={() => setDeed('rebuild')}>Rebuild</button>}
            </>
            )}
      </div>
      <Dialogs deed={deed} shard={shard} members={members} at={split} close={() => { setDeed(undefined); changed() }} />
    </>
  )
}

interface Own extends Both { close: () => void }

/** Dialogs shows the dialog for the selected action. */
function Dialogs({ deed, at, why, ...own }: Own & { deed: Deeds | undefined, at: string, why?: string | undefined }) {
  const { shard, close } = own
  switch (deed) {
    case 'split': return <Split {...own} at={at} why={why} />
    case 'merge': return <Merge {...own} />
    case 'transfer': return <Transfer {...own} />
    case 'move': return <Move {...own} />
    case 'rebuild': return <Rebuild {...own} />
    case 'cancel': return (
      <Doing close={close} deed={{
        title: 'Cancel operation', button: 'Stop the operation', command: `kvctl shard cancel ${shard.id}`,
        what: <p>Operation in progress: {printable(shard.operation ?? 'none')}. It is rolled back unless it has passed the point of no return, in which case it runs to completion.</p>,
        act: async () => `Canceled: ${printable((await call<{ cancelled?: string }>('shardadmin/cancel', { id: shard.id })).cancelled ?? '')}`,
      }} />
    )
    default: return null
  }
}

/** Relief shows the shard that holds hot keys, with actions that spread its load: split, transfer and move. */
export function Relief({ id, at, why }: { id: string, at: string, why: string | undefined }) {
  const [deed, setDeed] = useState<Deeds>()
  const polled = useShard(id)
  const shard = polled.data?.shard
  return (
    <section class="relief">
      <h3><a href={href('shards', { id })}>Shard {id}</a> {shard && <Phase shard={shard} />}</h3>
      {polled.error !== undefined && <Notice tone="warn" title={explain(polled.error)} />}
      {shard && <p class="faint">{shard.owner_member_id ? `Owned by ${memberName(shard.owner_member_name, shard.owner_member_id)}` : 'No owner'}. Recent load: {rate(shard.traffic?.reads)} reads/s and {rate(shard.traffic?.writes)} writes/s.</p>}
      <div class="deeds">
        <button type="button" disabled={!shard || shard.operation !== undefined} onClick={() => setDeed('split')}>Split…</button>
        <button type="button" disabled={!shard || shard.operation !== undefined} onClick={() => setDeed('transfer')}>Transfer…</button>
        {!inTenant() && <button type="button" disabled={!shard || shard.operation !== undefined} onClick={() => setDeed('move')}>Move…</button>}
      </div>
      {polled.data && <Dialogs deed={deed} {...polled.data} at={at} why={why} close={() => { setDeed(undefined); polled.refresh() }} />}
    </section>
  )
}

function Split({ shard, at, why, close }: Own & { at: string, why?: string | undefined }) {
  const [text, setText] = useState(at)
  let key: Bytes | undefined, wrong = ''
  try {
    key = text === '' ? undefined : read(text)
  } catch (error) {
    wrong = (error as Error).message
  }
  if (key && !holds(shard, key)) wrong = `Shard ${shard.id} does not hold this key.`
  else if (key && compare(fromBase64(shard.start), key) === 0) wrong = 'The shard already begins with this key.'
  const good = key !== undefined && wrong === ''
  const name = good ? show(key as Bytes) : 'the key'
  return (
    <Doing close={close} ready={good} deed={{
      title: `Split shard ${shard.id}`, button: 'Split', command: commandWith('kvctl shard split', good ? name : 'KEY'),
      what: (
        <ul class="list">
          <li>Shard {shard.id} keeps the keys from {bound(shard.start, shard.start_internal, 'start')} up to {name}.</li>
          {why && text === at && <li>{why}</li>}
          <li>A new shard gets the keys from {name} up to {bound(shard.end, shard.end_internal, 'end')}. Requests for those keys wait briefly but do not fail.</li>
        </ul>
      ),
      act: async () => {
        const { left, right } = await call<{ left?: Shard, right?: Shard }>('shardadmin/split', { key: toBase64(key as Bytes) })
        return `Shard ${left?.id ?? shard.id} was split; shard ${right?.id ?? '?'} begins with ${name}.`
      },
    }}>
      <Field label="First key of the new shard" wrong={wrong} hint={'The key does not need to exist. Write non-printable bytes as a Go string: "a\\x00b".'}>
        <input value={text} onInput={event => setText(event.currentTarget.value)} spellcheck={false} autocomplete="off" autofocus />
      </Field>
    </Doing>
  )
}

/** rightOf returns the neighboring shard that starts where the given shard ends. */
async function rightOf(shard: Shard, signal: AbortSignal): Promise<Shard> {
  // Internal keys sort after all user keys and cannot be searched for, so list all shards in that case.
  const { shards = [] } = await call<{ shards?: Shard[] }>('shardadmin/list', shard.end_internal ? {} : { find: shard.end }, signal)
  const right = shards.find(one => (one.start ?? '') === (shard.end ?? '') && (one.start_internal ?? false) === (shard.end_internal ?? false))
  if (!right) throw new Error('The neighboring shard is being changed. Try again.')
  return right
}

function Merge({ shard, close }: Own) {
  const polled = usePoll(signal => rightOf(shard, signal), 0, [shard.id])
  const right = polled.data
  return (
    <Doing close={close} ready={right !== undefined} deed={{
      title: `Merge shard ${shard.id} with ${right ? `shard ${right.id}` : 'its neighbor'}`, button: 'Merge', command: `kvctl shard merge ${shard.id} ${right?.id ?? 'NEIGHBOR'}`,
      what: !right ? polled.error === undefined ? <p>Loading…</p> : <Notice tone="bad" title={explain(polled.error)} /> : (
        <ul class="list">
          <li>Shard {shard.id} gets the keys of its right neighbor, shard {right.id}: {Number(right.keys ?? 0) < 0 ? 'an unknown number' : many(Number(right.keys ?? 0), 'key')} in {size(right.size_bytes)}, with their history and leases. Requests for those keys wait briefly but do not fail.</li>
          <li>If the two shards are on different members, the replicas of shard {right.id} are moved first.</li>
          <li>The merge continues if you close this page. You can cancel it until the neighbor has handed over its keys.</li>
        </ul>
      ),
      act: async () => { await call('shardadmin/merge', { id: shard.id, right_id: right?.id, no_wait: true }); return 'The merge has started. The shard list shows its progress.' },
    }} />
  )
}

function Choose({ label, members, value, change, others }: { label: string, members: readonly MemberStatus[], value: string, change: (to: string) => void, others?: preact.ComponentChildren }) {
  return (
    <Field label={label}>
      <select value={value} onChange={event => change(event.currentTarget.value)}>
        {others}
        {members.map(one => <option key={one.member_id} value={one.member_id}>{memberName(one.name, one.member_id)}{!one.up && ' (down)'}</option>)}
      </select>
    </Field>
  )
}

/** valid returns the selected member if it is still an option. Members can change while a dialog is open. */
function valid(wanted: string | undefined, members: readonly MemberStatus[]): string | undefined {
  return members.some(one => one.member_id === wanted) ? wanted : undefined
}

function Transfer({ shard, members: all, close }: Own) {
  const voters = new Set((shard.replicas ?? []).filter(one => !one.non_voting && !one.joining && !one.leaving).map(one => one.member_id))
  const members = all.filter(one => voters.has(one.member_id) && one.member_id !== shard.owner_member_id)
  const [wanted, setTo] = useState<string>()
  const to = valid(wanted, members) ?? (wanted === '0' ? '0' : members[0]?.member_id ?? '0')
  const name = to === '0' ? 'any' : nameIn(all, to)
  return (
    <Doing close={close} deed={{
      title: `Transfer shard ${shard.id}`, button: 'Transfer', command: `kvctl shard transfer ${shard.id} ${word(name)}`,
      what: to === '0'
        ? <p>The preferred owner is cleared, and the cluster chooses the owner.</p>
        : <p>{name} becomes the shard’s preferred owner and gets the shard back after a restart. Requests wait briefly but do not fail.</p>,
      act: async () => { await call('shardadmin/transfer', { id: shard.id, member_id: to }); return to === '0' ? `Shard ${shard.id} has no preferred owner.` : `${name} owns shard ${shard.id}.` },
    }}>
      <Choose label="New owner" members={members} value={to} change={setTo} others={<option value="0">Any: let the cluster choose</option>} />
    </Doing>
  )
}

function Move({ shard, members, close }: Own) {
  const here = new Set((shard.replicas ?? []).map(one => one.member_id))
  const sources = members.filter(one => here.has(one.member_id))
  const targets = members.filter(one => !here.has(one.member_id) && one.up && !one.learner && one.name)
  const [wantedFrom, setFrom] = useState<string>()
  const [wantedTo, setTo] = useState<string>()
  const from = valid(wantedFrom, sources) ?? sources[0]?.member_id ?? ''
  const to = valid(wantedTo, targets) ?? targets[0]?.member_id ?? ''
  const names = { from: nameIn(members, from), to: nameIn(members, to) }
  return (
    <Doing close={close} ready={from !== '' && to !== ''} deed={{
      title: `Move a replica of shard ${shard.id}`, button: 'Move', command: `kvctl shard move ${shard.id} ${word(names.from)} ${to ? word(names.to) : 'MEMBER'} --no-wait`,
      what: targets.length === 0
        ? <Notice tone="warn" title="Every running member already has a replica of this shard.">Add a member, or transfer the shard’s ownership to spread the load.</Notice>
        : (
          <ul class="list">
            <li>{names.to} copies {size(shard.size_bytes)} and becomes a voter once it has caught up.</li>
            <li>Then the replica on {names.from} is removed{from === shard.owner_member_id && ', after it has transferred the ownership'}.</li>
            <li>The move continues if you close this page. You can cancel it until the new replica becomes a voter.</li>
          </ul>
          ),
      act: async () => {
        await call('shardadmin/move', { id: shard.id, from_member_id: from, to_member_id: to, no_wait: true })
        return 'The move has started. The shard list shows its progress.'
      },
    }}>
      <div class="pair">
        <Choose label="From" members={sources} value={from} change={setFrom} />
        <Choose label="To" members={targets} value={to} change={setTo} />
      </div>
    </Doing>
  )
}

function Rebuild({ shard, members: all, close }: Own) {
  const replicas = shard.replicas ?? []
  const members = all.filter(one => replicas.some(replica => replica.member_id === one.member_id))
  const [wanted, setOn] = useState<string>()
  const on = valid(wanted, members) ?? replicas.find(one => one.corrupt)?.member_id ?? members.find(one => one.member_id !== shard.owner_member_id)?.member_id ?? ''
  const name = nameIn(all, on)
  return (
    <Doing close={close} ready={on !== ''} deed={{
      title: `Rebuild a replica of shard ${shard.id}`, button: 'Rebuild', danger: true, command: `kvctl shard rebuild ${shard.id} --member ${word(name)} --no-wait`,
      what: (
        <ul class="list">
          <li>{name} discards its replica and copies the shard from the other members: {size(shard.size_bytes)}.</li>
          <li>Reads and watches continue. A majority of the other replicas must be intact and connected.</li>
          <li>Use this for a replica that has diverged. You can cancel the rebuild until the old replica starts to leave.</li>
        </ul>
      ),
      act: async () => { await call('shardadmin/rebuild', { id: shard.id, member_id: on, no_wait: true }); return 'The rebuild has started. The shard list shows its progress.' },
    }}>
      <Choose label="Member" members={members} value={on} change={setOn} />
    </Doing>
  )
}
