// The cluster's rate limits and their usage.
import { call } from '../api.ts'
import { fromBase64, printable, show } from '../bytes.ts'
import { count, limitSize, rate } from '../format.ts'
import { usePoll } from '../hooks.ts'
import { Key } from '../names.tsx'
import { Answered, Command, Empty, Missing } from '../parts.tsx'
import type { LimitState, LimitUse, Silent } from '../types.ts'

export function RateLimits() {
  const polled = usePoll(signal => call<{ limits?: LimitState[], silent?: Silent[] }>('shardadmin/limits', {}, signal), 5000)
  return (
    <Answered polled={polled}>
      {({ limits = [], silent }) => (
        <>
          <Missing silent={silent} what="Requests to some members" />
          <section class="panel">
            <h2>Rate limits</h2>
            {limits.length
              ? (
                <div class="scroll">
                  <table>
                    <thead><tr><th>Name</th><th>Prefix</th><th>User</th><th class="number">Limit</th><th class="number">In use</th><th class="number">Delayed</th><th class="number">Rejected</th></tr></thead>
                    <tbody>{limits.flatMap(({ limit, uses = [] }) => uses.map(use => <Row key={`${limit.name}/${use.measure}`} limit={limit} use={use} />))}</tbody>
                  </table>
                </div>
                )
              : <><Empty>There are no rate limits. To set one:</Empty><Command text="kvctl limit set NAME --prefix PREFIX --writes 500" /></>}
          </section>
        </>
      )}
    </Answered>
  )
}

const units = { REQUESTS: 'requests', WRITES: 'writes', BYTES: 'bytes' } as const

function Row({ limit, use }: { limit: LimitState['limit'], use: LimitUse }) {
  const unit = units[use.measure ?? 'REQUESTS']
  const perSecond = (n: number) => unit === 'bytes' ? `${limitSize(Math.round(n))}/s` : `${rate(n)} ${unit}/s`
  return (
    <tr>
      <td>{printable(limit.name)}</td>
      <td class="border"><Key text={limit.prefix ? show(fromBase64(limit.prefix)) : '(all keys)'} /></td>
      <td>{limit.user ? printable(limit.user) : <span class="faint">all users</span>}</td>
      <td class="number">{perSecond(Number(limit[unit] ?? 0))}</td>
      <td class="number">{perSecond(use.used_per_second ?? 0)}</td>
      <td class="number">{count(use.waited)}</td>
      <td class="number">{count(use.refused)}</td>
    </tr>
  )
}
