import { useState } from 'preact/hooks'
import { call, explain, unanswered } from '../api.ts'
import { type Backup, backupsOf, bounds, contentKnown, newestPoint } from '../backup.ts'
import { printable } from '../bytes.ts'
import { count, many, moment, span } from '../format.ts'
import { go, href, usePoll } from '../hooks.ts'
import { readBackupTarget } from '../input.ts'
import { allMembers, memberName, word } from '../names.tsx'
import { Answered, Aside, Badge, Command, Doing, Facts, Field, Heading, Notice, Rows, Search, type Tone } from '../parts.tsx'
import { inTenant, tenantName } from '../tenancy.ts'
import type { BackupWindow, Status } from '../types.ts'
import { listTenants } from './tenants.tsx'

const tones: Record<Backup['state'], Tone> = { healthy: 'good', starting: 'plain', failing: 'bad', 'no backup': 'warn', unknown: 'warn' }

/** listBackups returns this cluster's backups, and then those of its tenants, unhealthy tenants first. */
async function listBackups(signal: AbortSignal): Promise<Backup[]> {
  const status = await call<Status>('shardadmin/status', {}, signal)
  const quorumLost = status.problems?.some(one => one.kind === 'NO_MAJORITY') ?? false
  const own = backupsOf('', allMembers(status).map(({ name, member_id, report }) => (
    { name: memberName(name, member_id), reported: report !== undefined, backup: report?.archiver }
  )), { quorumLost })
  // Listing the tenants needs quorum.
  const tenants = inTenant() || quorumLost ? [] : await listTenants(signal)
  return own.concat(tenants.filter(one => (one.tenant.state ?? 'SERVING') === 'SERVING').flatMap(({ tenant, seats = [] }) => {
    const voters = seats.filter(seat => (seat.state ?? 'SEATED') === 'SEATED')
    return backupsOf(tenant.name, seats.map(({ host_name, host, report }) => (
      { name: memberName(host_name, host), reported: report !== undefined, backup: report?.backup }
    )), { quorumLost: 2 * voters.filter(seat => seat.report).length <= voters.length, hostError: own[0]?.report.error })
  }))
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
  const [deed, setDeed] = useState<'start' | 'stop'>()
  const close = () => { setDeed(undefined); polled.refresh() }
  const own = inTenant() ? undefined : polled.data?.[0]
  const find = typed.trim().toLowerCase()
  return (
    <>
      <Heading title="Backup" polled={polled}>
        {(polled.data?.length ?? 0) > 1 && <Search label="Find a cluster by name or state" hint="Name or state" value={typed} change={setTyped} />}
        {own?.state === 'no backup' && <button type="button" class="primary" onClick={() => setDeed('start')}>Start a backup</button>}
        {own?.report.target && <button type="button" onClick={() => setDeed('stop')}>Stop the backup…</button>}
      </Heading>
      {deed === 'start' && <Start close={close} />}
      {deed === 'stop' && <Stop tenants={polled.data?.some(one => one.report.included) ?? false} close={close} />}
      <Answered polled={polled}>
        {(known, stale) => {
          const all = known.map((one): Backup => stale && one.state !== 'failing' ? { ...one, state: 'unknown' } : one)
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
  const [typed, setTyped] = useState('')
  const target = readBackupTarget(typed)
  const [typedKey, setTypedKey] = useState('')
  const key = typedKey.trim()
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
      <Field label="Target" hint="The absolute path of a directory, which must exist on every member, or s3://bucket/prefix.">
        <input value={typed} onInput={event => setTyped(event.currentTarget.value)} spellcheck={false} autocapitalize="none" autocomplete="off" autofocus />
      </Field>
      <Field label="Public key" hint="Optional: an age public key that encrypts the backup. You need its private key to restore.">
        <input value={typedKey} onInput={event => setTypedKey(event.currentTarget.value)} spellcheck={false} autocapitalize="none" autocomplete="off" />
      </Field>
      <label class="check"><input type="checkbox" checked={tenants} onChange={event => setTenants(event.currentTarget.checked)} /> Include all present and future tenants</label>
    </Doing>
  )
}

/** flushTimeoutMillis is how long Stop waits for the last changes to be stored, as in kvctl. */
const flushTimeoutMillis = 15_000

function Stop({ tenants, close }: { tenants: boolean, close: () => void }) {
  return (
    <Doing close={close} deed={{
      title: 'Stop the continuous backup', button: 'Stop the backup', danger: true, confirm: 'stop', command: 'kvctl backup stop',
      what: (
        <ul class="list">
          <li>The backup stores the cluster’s last changes and then stops. Later changes cannot be restored.</li>
          <li>Stored files are kept, and can still be restored.</li>
          {tenants && <li>The included tenants’ backups stop too, and may lack their last 10 seconds. To wait for those changes, use the command.</li>}
        </ul>
      ),
      act: async () => {
        const stored = await call<{ revision?: string }>('backupadmin/flush', {}, AbortSignal.timeout(flushTimeoutMillis)).then(
          ({ revision }) => `It has everything up to revision ${count(revision)}.`,
          (error: unknown) => <Notice tone="warn" title="Its last changes may be missing.">{!unanswered(error) && printable(explain(error))}</Notice>,
        )
        await call('shardadmin/changesetting', { name: 'backup-target', reset: true })
        return <>The backup has stopped. {stored}</>
      },
    }} />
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
  if (state === 'unknown') return <Notice tone="warn" title="The state of the backup is unknown, because there is no current report." />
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
    `${newestPoint(newest)} -o restored.db${report.keys ? ' --identity KEY_FILE' : ''}`,
  ].join(' ')
  return (
    <>
      <p><Badge tone={tones[state]}>{state}</Badge></p>
      {backup.problem && <Notice tone="bad" title={printable(backup.problem)} />}
      <Facts facts={[
        ['Restorable', newest
          ? <ul>{report.windows?.map(one => <li key={one.from_revision}>{period(one)}</li>)}</ul>
          : writer && contentKnown(report) ? 'Nothing yet: the first snapshot is not stored.' : 'Unknown until a member has read the storage.'],
        ['Newest gap', report.gap_from && `The changes of revisions ${count(report.gap_from)} to ${count(report.gap_to)} cannot be restored.`],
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
