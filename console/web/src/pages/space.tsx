import { useState } from 'preact/hooks'
import { call, forbidden } from '../api.ts'
import { fromBase64, printable, read, show, toBase64 } from '../bytes.ts'
import { count, many, percent, size } from '../format.ts'
import { go, href, usePoll } from '../hooks.ts'
import { Key, memberName } from '../names.tsx'
import { Answered, Empty, Heading, Notice } from '../parts.tsx'
import type { Space as Answer, SpaceUse } from '../types.ts'

/** Space shows what uses the storage. It does not poll periodically, because the query makes members read many keys. */
export function Space({ query }: { query: URLSearchParams }) {
  const below = query.get('in') ?? ''
  const polled = usePoll(async signal => call<Answer>('shardadmin/space', { prefix: toBase64(read(below)), limit: 100 }, signal), 0, [below])
  return (
    <>
      <Heading title="Space" polled={polled}><button type="button" onClick={polled.refresh}>Refresh</button></Heading>
      {forbidden(polled.error) ? <Denied below={below} /> : <Answered polled={polled}>{answer => <Room answer={answer} below={below} />}</Answered>}
    </>
  )
}

/** Denied asks for a prefix, because a user without the root role can measure any prefix that they can read. */
function Denied({ below }: { below: string }) {
  const [typed, setTyped] = useState(below)
  return (
    <>
      <Notice tone="plain" title={below ? <>You cannot read all keys that begin with <Key text={below} />.</> : 'You cannot read all keys.'}>
        <p>Enter a prefix that you can read. The <a href={href('users')}>Users</a> page lists your permissions.</p>
      </Notice>
      <form class="path" onSubmit={event => { event.preventDefault(); go(href('space', { in: typed })) }}>
        <input type="search" aria-label="Key prefix" value={typed} onInput={event => setTyped(event.currentTarget.value)} spellcheck={false} autocapitalize="none" autocomplete="off" />
        <button type="submit">Show</button>
      </form>
    </>
  )
}

function room(use: SpaceUse | undefined): number {
  return Number(use?.live_bytes ?? 0) + Number(use?.history_bytes ?? 0)
}

/** margin shows an estimate's margin of error as a percentage. */
function margin(bytes: string | undefined, error: string | undefined) {
  const share = Number(error ?? 0) / Math.max(1, Number(bytes ?? 0))
  return share < 0.005 ? null : <small> ±{percent(share)}</small>
}

function Room({ answer, below }: { answer: Answer, below: string }) {
  const total = answer.total
  const all = room(total)
  return (
    <>
      {(answer.silent ?? []).length + (answer.missing_shards ?? 0) > 0 && (
        <Notice tone="warn" title={answer.missing_shards ? `These numbers exclude ${many(answer.missing_shards, 'shard')}.` : 'Some members did not respond. Their shards were read from other members.'}>
          <ul>{(answer.silent ?? []).map(one => <li key={one.member_id}>{memberName(one.name, one.member_id)}: {printable(one.why ?? '')}</li>)}</ul>
        </Notice>
      )}
      <dl class="tiles">
        <div class="tile"><dt>Keys</dt><dd><b>{answer.estimated ? '~' : ''}{count(total?.keys)}</b><small>{below ? <>that begin with <Key text={below} /></> : 'in total'}</small></dd></div>
        <div class="tile"><dt>Live</dt><dd><b>{size(total?.live_bytes)}{margin(total?.live_bytes, total?.live_error_bytes)}</b><small>keys and values, uncompressed</small></dd></div>
        <div class="tile"><dt>History</dt><dd><b>{size(total?.history_bytes)}{margin(total?.history_bytes, total?.history_error_bytes)}</b><small>{many(Number(total?.history_versions ?? 0), 'older version')}; removable by compaction</small></dd></div>
        <div class="tile"><dt>On disk</dt><dd><b>{size(answer.disk_bytes)}</b><small>compressed, one replica of each shard</small></dd></div>
      </dl>
      {answer.estimated && <p class="faint">The store is too large to scan, so these numbers are estimated from samples across all keys. ± shows the 95% confidence interval.</p>}
      <Uses title="Prefixes" name="Prefix" uses={answer.prefixes ?? []} all={all} of={use => {
        const prefix = show(fromBase64(use.prefix))
        return <a href={prefix === below ? href('keys', { in: prefix }) : href('space', { in: prefix })}><Key text={prefix} /></a>
      }} />
      {(answer.kinds ?? []).length > 0 && <Uses title="Kubernetes object kinds" name="Kind" uses={answer.kinds ?? []} all={all} of={use => <>{printable(use.kind ?? '')}</>} />}
      {below && <p><a href={href('space')}>All keys</a> · <a href={href('keys', { in: below })}>View these keys</a></p>}
    </>
  )
}

function Uses({ title, name, uses, all, of }: { title: string, name: string, uses: SpaceUse[], all: number, of: (use: SpaceUse) => preact.ComponentChildren }) {
  const most = Math.max(...uses.map(room), 1)
  return (
    <section class="panel">
      <h2>{title}</h2>
      {uses.length === 0
        ? <Empty>There are no keys.</Empty>
        : (
          <div class="scroll">
            <table class="uses">
              <thead><tr><th>{name}</th><th class="roomy">Live and history</th><th class="number">Share</th><th class="number roomy">Keys</th><th class="number">Live</th><th class="number">History</th></tr></thead>
              <tbody>
                {uses.map((use, i) => (
                  <tr key={i}>
                    <td class="border">{of(use)}</td>
                    <td class="stretch roomy">
                      <span class="stacked" role="img" aria-label={`${size(use.live_bytes)} live, ${size(use.history_bytes)} history`}>
                        <span class="live" style={{ width: `${100 * Number(use.live_bytes ?? 0) / most}%` }} />
                        <span class="old" style={{ width: `${100 * Number(use.history_bytes ?? 0) / most}%` }} />
                      </span>
                    </td>
                    <td class="number">{all ? percent(room(use) / all) : ''}</td>
                    <td class="number roomy">{count(use.keys)}</td>
                    <td class="number">{size(use.live_bytes)}{margin(use.live_bytes, use.live_error_bytes)}</td>
                    <td class="number">{size(use.history_bytes)}{margin(use.history_bytes, use.history_error_bytes)}</td>
                  </tr>
                ))}
              </tbody>
            </table>
          </div>
          )}
    </section>
  )
}
