import { useState } from 'preact/hooks'
import { byKvctl, call } from '../api.ts'
import { printable } from '../bytes.ts'
import { usePoll } from '../hooks.ts'
import { readBackupTarget, readDuration, readNumber } from '../input.ts'
import { commandWith, word } from '../names.tsx'
import { Answered, Badge, Doing, Field, Heading, Notice } from '../parts.tsx'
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

/** normalize converts typed text to the form that members accept. It passes on invalid text, which they explain. */
function normalize({ name }: Setting, text: string): string {
  if (name === 'backup-target') return readBackupTarget(text)
  const unit = name.endsWith('-seconds') ? 's' : name.endsWith('-days') ? 'd' : undefined
  return (unit ? readDuration(text, unit) : readNumber(text)) ?? text.trim()
}

/** replicasWarning mirrors the warning of `kvctl cluster settings set`. */
function replicasWarning(replicas: number): string | undefined {
  if (replicas === 1 || replicas === 2) return `With ${replicas === 1 ? '1 replica' : '2 replicas'}, a shard is unavailable while any of its members is down. Use at least 3.`
  if (replicas === 4 || replicas === 6) return `${replicas} replicas tolerate no more failures than ${replicas - 1}. Use an odd number.`
  return undefined
}

function Change({ setting, close }: { setting: Setting, close: () => void }) {
  const [text, setText] = useState(isAuto(setting) ? 'auto' : setting.value ?? '')
  const [toDefault, setToDefault] = useState(false)
  const value = normalize(setting, text)
  const reset = toDefault || (value === 'auto' && hasAutoDefault(setting))
  const choices = ['on', 'off'].includes(setting.default ?? '') ? ['on', 'off', ...hasAutoDefault(setting) ? ['auto'] : []] : undefined
  const warning = setting.name === 'replicas' && !reset && replicasWarning(Number(value))
  const name = printable(setting.name)
  return (
    <Doing close={close} ready={reset ? setting.set === true : value !== '' && (value !== setting.value || isAuto(setting))} deed={{
      title: `Change ${name}`, button: toDefault ? 'Reset to default' : 'Change',
      command: reset ? `kvctl cluster settings reset ${word(setting.name)}` : commandWith('kvctl cluster settings set', setting.name, value || 'VALUE'),
      what: <><p>{printable(setting.description ?? '')}</p>{warning && <Notice tone="warn" title={warning} />}</>,
      act: async () => {
        const { setting: now } = await call<{ setting?: Setting }>('shardadmin/changesetting', reset ? { name: setting.name, reset } : { name: setting.name, value })
        return `${name} is ${now ? shown(now) : ''}.`
      },
    }}>
      <Field label="Value">
        {choices
          ? <select value={text} disabled={toDefault} onChange={event => setText(event.currentTarget.value)}>{choices.map(one => <option key={one}>{one}</option>)}</select>
          : <input value={text} disabled={toDefault} onInput={event => setText(event.currentTarget.value)} autocomplete="off" spellcheck={false} autofocus />}
      </Field>
      {setting.set && <label class="check"><input type="checkbox" checked={toDefault} onChange={event => setToDefault(event.currentTarget.checked)} /> Reset to the default{setting.default && ` (${hasAutoDefault(setting) ? 'auto' : printable(setting.default)})`}</label>}
    </Doing>
  )
}
