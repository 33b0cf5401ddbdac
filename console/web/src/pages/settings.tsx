import { useState } from 'preact/hooks'
import { byKvctl, call } from '../api.ts'
import { printable } from '../bytes.ts'
import { usePoll } from '../hooks.ts'
import { word } from '../names.tsx'
import { Answered, Badge, Doing, Field, Heading } from '../parts.tsx'
import { inTenant } from '../tenancy.ts'
import type { Setting } from '../types.ts'

/**
 * changeable reports whether the user can change a setting. In a tenant, replicas and repair are fixed,
 * because each tenant member has a replica. Except for history-seconds, the other settings use the hosts'
 * resources, so only the host cluster's operator can change them, through kvctl.
 */
function changeable({ name }: Setting): boolean {
  return !inTenant() || name === 'history-seconds' || (byKvctl() && name !== 'replicas' && name !== 'repair')
}

/** hasAutoDefault mirrors clusterstate.HasAutoDefault: while unset, these settings behave unlike any value. */
const hasAutoDefault = ({ name }: Setting) => ['replicas', 'split-bytes', 'split-by-load', 'merge-small', 'merge-bytes'].includes(name)
const isAuto = (one: Setting) => !one.set && hasAutoDefault(one)
const shown = (one: Setting) => isAuto(one) ? 'auto' : printable(one.value ?? '')

export function Settings() {
  const polled = usePoll(async signal => (await call<{ settings?: Setting[] }>('shardadmin/settings', {}, signal)).settings ?? [], 15_000)
  const [changing, setChanging] = useState<Setting>()
  return (
    <>
      <Heading title="Settings" polled={polled} />
      <p class="faint">
        {inTenant()
          ? 'These settings apply to this tenant. Settings that you cannot change here are managed by the host cluster.'
          : 'These settings apply to the whole cluster and take effect without a restart. Individual members are configured with flags.'}
      </p>
      <Answered polled={polled}>
        {settings => (
          <section class="panel">
            <ul class="settings">
              {settings.map(one => (
                <li key={one.name}>
                  <div><b class="mono">{printable(one.name)}</b><p class="faint">{printable(one.description ?? '')}</p></div>
                  <span class="mono">{shown(one)}</span>
                  {one.set ? <Badge tone="warn">set</Badge> : <Badge>default</Badge>}
                  <button type="button" class={changeable(one) ? '' : 'absent'} aria-label={`Change ${printable(one.name)}`} onClick={() => setChanging(one)}>Change</button>
                </li>
              ))}
            </ul>
          </section>
        )}
      </Answered>
      {changing && <Change setting={changing} close={() => { setChanging(undefined); polled.refresh() }} />}
    </>
  )
}

function Change({ setting, close }: { setting: Setting, close: () => void }) {
  const [value, setValue] = useState(setting.value ?? '')
  const [reset, setReset] = useState(false)
  const choices = ['on', 'off'].includes(setting.default ?? '') ? ['on', 'off'] : undefined
  const name = printable(setting.name)
  return (
    <Doing close={close} ready={reset ? setting.set === true : value !== '' && (value !== setting.value || isAuto(setting))} deed={{
      title: `Change ${name}`, button: reset ? 'Reset to default' : 'Change',
      command: reset ? `kvctl cluster settings reset ${word(setting.name)}` : `kvctl cluster settings set ${word(setting.name)} ${value ? word(value) : 'VALUE'}`,
      what: <p>{printable(setting.description ?? '')}</p>,
      act: async () => {
        const { setting: now } = await call<{ setting?: Setting }>('shardadmin/changesetting', reset ? { name: setting.name, reset } : { name: setting.name, value })
        return `${name} is ${now ? shown(now) : ''}.`
      },
    }}>
      <Field label="Value">
        {choices
          ? <select value={value} disabled={reset} onChange={event => setValue(event.currentTarget.value)}>{choices.map(one => <option key={one}>{one}</option>)}</select>
          : <input value={value} disabled={reset} onInput={event => setValue(event.currentTarget.value)} autocomplete="off" spellcheck={false} autofocus />}
      </Field>
      {setting.set && <label class="check"><input type="checkbox" checked={reset} onChange={event => setReset(event.currentTarget.checked)} /> Reset to the default{setting.default && ` (${hasAutoDefault(setting) ? 'auto' : printable(setting.default)})`}</label>}
    </Doing>
  )
}
