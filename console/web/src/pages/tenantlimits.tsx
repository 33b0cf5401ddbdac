// The form for a tenant's quota and limits.
import { useState } from 'preact/hooks'
import { call } from '../api.ts'
import { printable } from '../bytes.ts'
import { exactSize, readNumber, readSize } from '../input.ts'
import { word } from '../names.tsx'
import { Command, Doing, Field, Notice } from '../parts.tsx'
import type { TenantLimits, TenantStatus } from '../types.ts'

type Name = keyof TenantLimits

/** Each name is also a flag of `kvctl tenant create` and `kvctl tenant set`. */
const labels: Record<Name, string> = {
  bytes: 'Quota', traffic: 'Traffic per second', requests: 'Requests per second', writes: 'Writes per second',
  connections: 'Connections per member', watches: 'Watches per member', shards: 'Shards',
}
const names = Object.keys(labels) as Name[]

const isSize = (name: Name) => name === 'bytes' || name === 'traffic'
const format = (name: Name, value: string) => isSize(name) ? exactSize(value) : value

/**
 * useLimits returns the fields for all limits, and the limits that the user has changed, also as kvctl's flags.
 * Without current limits, an empty field means the default. Otherwise it means no limit.
 */
export function useLimits(current?: TenantLimits) {
  const [initial] = useState(current)
  const [typed, setTyped] = useState<TenantLimits>({})
  const changed: TenantLimits = {}
  const wrong = new Set<Name>()
  for (const name of names) {
    const text = typed[name]
    if (text === undefined || (text.trim() === '' && !initial)) continue
    const value = (isSize(name) ? readSize : readNumber)(text.trim() || '0')
    if (value === undefined) wrong.add(name)
    else if (!initial || value !== (initial[name] ?? '0')) changed[name] = value
  }
  const fields = (
    <div class="pair">
      {names.map(name => (
        <Field key={name} label={labels[name]} wrong={wrong.has(name) ? isSize(name) ? 'Enter a size with a unit, such as 2GiB.' : 'Enter a whole number.' : undefined}>
          <input value={typed[name] ?? (initial?.[name] ? format(name, initial[name]) : '')} placeholder={initial ? 'unlimited' : 'default'} autocomplete="off" spellcheck={false}
            onInput={event => setTyped({ ...typed, [name]: event.currentTarget.value })} />
        </Field>
      ))}
    </div>
  )
  const flags = names.map(name => changed[name] === undefined ? '' : ` --${name} ${format(name, changed[name])}`).join('')
  return { fields, changed, flags, valid: wrong.size === 0 }
}

/** Disarm shows the step that a larger quota leaves to do. As in etcd, a quota's alarm does not clear automatically. */
function Disarm({ name }: { name: string }) {
  return (
    <Notice tone="warn" title="The tenant rejects writes until you clear its NOSPACE alarm:">
      <Command text={`kvctl --tenant ${word(name)} alarm disarm`} />
    </Notice>
  )
}

export function ChangeLimits({ status: { tenant, seats = [] }, close }: { status: TenantStatus, close: () => void }) {
  const { fields, changed, flags, valid } = useLimits(tenant.limits ?? {})
  const name = printable(tenant.name)
  return (
    <Doing close={close} ready={valid && flags !== ''} deed={{
      title: `Change the limits of ${name}`, button: 'Change', command: `kvctl tenant set ${word(tenant.name)}${flags}`,
      what: <p>The limits take effect without a restart. A tenant that exceeds its quota rejects writes, but keeps its data.</p>,
      act: async () => {
        await call('tenantadmin/change', { name: tenant.name, settings: changed })
        return <>The limits of {name} were changed.{changed.bytes !== undefined && seats.some(seat => seat.report?.no_space) && <Disarm name={tenant.name} />}</>
      },
    }}>
      {fields}
    </Doing>
  )
}
