import { useState } from 'preact/hooks'
import { call, missing } from '../api.ts'
import { type Backup, backupsOf, bounds, contentKnown } from '../backup.ts'
import { printable } from '../bytes.ts'
import { count, many, moment, span } from '../format.ts'
import { go, href, usePoll } from '../hooks.ts'
import { allMembers, memberName, word } from '../names.tsx'
import { Answered, Aside, Badge, Command, Doing, Facts, Field, Heading, Notice, Rows, Search, type Tone } from '../parts.tsx'
import { inTenant, tenantName } from '../tenancy.ts'
import type { BackupWindow, Status, TenantStatus } from '../types.ts'
import { listTenants } from './tenants.tsx'

const tones: Record<Backup['state'], Tone> = { healthy: 'good', starting: 'plain', failing: 'bad', 'no backup': 'warn', unknown: 'warn' }

async function tenantsOrNone(signal: AbortSignal): Promise<TenantStatus[]> {
  try {
    return inTenant() ? [] : await listTenants(signal)
  } catch (error) {
    if (missing(error)) return []
    throw error
  }
}

/** listBackups returns this cluster's backups, and then those of its tenants, unhealthy tenants first. */
async function listBackups(signal: AbortSignal): Promise<Backup[]> {
  const [status, tenants] = await Promise.all([call<Status>('shardadmin/status', {}, signal), tenantsOrNone(signal)])
  const own = backupsOf('', allMembers(status).map(({ name, member_id, report }) => (
    { name: memberName(name, member_id), reported: report !== undefined, backup: report?.archiver }
  )))
  return own.concat(tenants.filter(one => (one.tenant.state ?? 'SERVING') === 'SERVING').flatMap(({ tenant, seats = [] }) => (
    backupsOf(tenant.name, seats.map(({ host_name, host, report }) => (
      { name: memberName(host_name, host), reported: report !== undefined, backup: report?.backup }
    )))
  )))
}

/** keyOf identifies a backup in the address bar. */
function keyOf({ tenant, report }: Backup): string {
  return `${tenant}/${report.included ? 'included' : 'own'}`
}

function title({ tenant, report }: Backup): string {
  if (!tenant && !inTenant()) return 'This cluster'
  return printable(tenant || tenantName() || 'This tenant') + (report.target && !report.included ? ' (own backup)' : '')
}

export function Backups({ query }: { query: URLSearchParams }) {
  const polled = usePoll(listBackups, 5000)
  const [typed, setTyped] = useState('')
  const [starting, setStarting] = useState(false)
  const find = typed.trim().toLowerCase()
  return (
    <>
      <Heading title="Backup" polled={polled}>
        {(polled.data?.length ?? 0) > 1 && <Search label="Find a cluster by name or state" hint="Name or state" value={typed} change={setTyped} />}
        {!inTenant() && polled.data?.[0]?.state === 'no backup' && <button type="button" class="primary" onClick={() => setStarting(true)}>Start a backup</button>}
      </Heading>
      {starting && <Start close={() => { setStarting(false); polled.refresh() }} />}
      <Answered polled={polled}>
        {all => {
          if (all.length === 1 && all[0]) return <section class="panel about"><Details backup={all[0]} /></section>
          const found = all.filter(one => `${title(one)} ${one.state}`.toLowerCase().includes(find))
          const chosen = all.find(one => keyOf(one) === query.get('of'))
          return (
            <>
              <p class="faint">{summary(all)}</p>
              <div class={chosen ? 'split tall tenants' : 'tall tenants'}>
                <Rows key={find} items={found} height={37} name="Backups" head={
                  <tr><th>Cluster</th><th>State</th><th>Restorable from</th><th class="roomy">Restorable until</th><th class="optional">Encrypted</th></tr>
                } row={one => <Row key={keyOf(one)} backup={one} chosen={one === chosen} />} />
                {chosen && <Aside title={title(chosen)} back={href('backup')}><Details backup={chosen} /></Aside>}
              </div>
            </>
          )
        }}
      </Answered>
    </>
  )
}

function Start({ close }: { close: () => void }) {
  const [target, setTarget] = useState('')
  const [key, setKey] = useState('')
  const [tenants, setTenants] = useState(true)
  return (
    <Doing close={close} ready={target !== ''} deed={{
      title: 'Start a continuous backup', button: 'Start',
      command: `kvctl backup start ${target ? word(target) : 'URL'}${key && ` --encrypt-to ${word(key)}`}${tenants ? ' --tenants' : ' --tenants=false'}`,
      what: <p>The backup contains all keys and password hashes. If no member can write to the target, nothing changes.</p>,
      act: async () => {
        // As in kvctl, a key that is not given keeps its setting.
        const { warnings = [] } = await call<{ warnings?: string[] }>('backupadmin/change', { target, ...key && { encrypt_to: key }, tenants })
        return ['The backup is starting.', ...warnings.map(one => `Warning: ${printable(one)}.`)].join(' ')
      },
    }}>
      <Field label="Target" hint="file:///directory, which must exist on every member, or s3://bucket/prefix.">
        <input value={target} onInput={event => setTarget(event.currentTarget.value.trim())} spellcheck={false} autocapitalize="none" autocomplete="off" autofocus />
      </Field>
      <Field label="Public key" hint="Optional: an age public key that encrypts the backup. You need its private key to restore.">
        <input value={key} onInput={event => setKey(event.currentTarget.value.trim())} spellcheck={false} autocapitalize="none" autocomplete="off" />
      </Field>
      <label class="check"><input type="checkbox" checked={tenants} onChange={event => setTenants(event.currentTarget.checked)} /> Include all present and future tenants</label>
    </Doing>
  )
}

function summary(all: readonly Backup[]): string {
  const states = [...new Set(all.map(one => one.state))]
  const counts = states.map(state => `${count(all.filter(one => one.state === state).length)} ${state === 'no backup' ? 'without a backup' : state}`)
  return `${counts.join(', ')}. Each row shows the newest period in which every point in time can be restored.`
}

function Row({ backup, chosen }: { backup: Backup, chosen: boolean }) {
  const { report, state } = backup
  const to = href('backup', { of: keyOf(backup) })
  const windows = report.windows ?? []
  const newest = windows.at(-1)
  const [from, until] = newest ? bounds(newest).map(moment) : []
  return (
    <tr class={chosen ? 'chosen' : ''} onClick={event => { if (!(event.target instanceof HTMLAnchorElement)) go(to) }}>
      <td class="clip" title={title(backup)}><a href={to} aria-current={chosen || undefined}>{title(backup)}</a></td>
      <td class="clip"><Badge tone={tones[state]}>{state}</Badge> {report.gap_from && <Badge tone="warn">gap</Badge>}</td>
      <td class="clip" title={from}>{from}</td>
      <td class="clip roomy" title={until}>{until}</td>
      <td class="optional">{backup.writer && (report.keys ? 'yes' : 'no')}</td>
    </tr>
  )
}

function period(window: BackupWindow): string {
  return `${bounds(window).map(moment).join(' to ')} (revisions ${count(window.from_revision)} to ${count(window.to_revision)})`
}

function Details({ backup }: { backup: Backup }) {
  const { report, state, tenant, writer } = backup
  if (state === 'unknown') return <Notice tone="warn" title="No member responds, so the state of the backup is unknown." />
  if (state === 'no backup') {
    return (
      <Notice tone="warn" title="There is no continuous backup.">
        {inTenant()
          ? <p>Ask the administrator of the host cluster to start one.</p>
          : (
            <>
              <p>{tenant ? 'To include all tenants in the host cluster’s backup:' : 'To start one, with a directory or an S3 bucket as the URL:'}</p>
              <Command text={`kvctl backup start URL${tenant ? ' --tenants' : ''}`} />
            </>
            )}
      </Notice>
    )
  }
  const target = printable(report.target ?? '')
  const newest = report.windows?.at(-1)
  // A tenant's own users do not see the target.
  const restore = newest && target.includes('://') && report.line && [
    `kvctl backup restore ${word(target)} --timeline ${word(printable(report.line))}`,
    `--at ${bounds(newest)[1].toISOString().replace('.000', '')} -o restored.db${report.keys ? ' --identity KEY_FILE' : ''}`,
  ].join(' ')
  return (
    <>
      {backup.problem ? <Notice tone="bad" title={printable(backup.problem)} /> : <p><Badge tone={tones[state]}>{state}</Badge></p>}
      <Facts facts={[
        ['Restorable', newest
          ? <ul>{report.windows?.map(one => <li key={one.from_revision}>{period(one)}</li>)}</ul>
          : writer && contentKnown(report) ? 'Nothing yet: the first snapshot is not stored.' : 'Unknown until a member has read the storage.'],
        ['Newest gap', report.gap_from && `Revisions ${count(report.gap_from)} to ${count(report.gap_to)} cannot be restored.`],
        ['Target', <><code class="line">{target}</code>{report.included && 'Part of the host cluster’s backup'}</>],
        ['Retention', report.keep_days && many(report.keep_days, 'day')],
        ['Encrypted', writer && (report.keys ? `for ${many(report.keys, 'public key')}` : 'no')],
        ['Written by', writer && report.revision ? `${writer}, up to revision ${count(report.revision)}` : writer],
        ['Newest snapshot', report.base_revision && `revision ${count(report.base_revision)}, ${span(report.base_seconds)} ago`],
        ['Restore to a snapshot file', restore && <Command text={restore} />],
      ]} />
    </>
  )
}
