// The state of continuous backups, from the reports of members.
import { span } from './format.ts'
import type { BackupReport, BackupWindow } from './types.ts'

/** Reporter is a member with its report. reported is false if the member did not respond. */
export interface Reporter { name: string, reported: boolean, backup: BackupReport | undefined }

export interface Backup {
  /** tenant is the name of a tenant in the host cluster's console, and otherwise empty. */
  tenant: string
  state: 'healthy' | 'starting' | 'failing' | 'no backup' | 'unknown'
  /** problem says why the backup is failing. */
  problem: string
  /** writer is the member that writes the backup, if any does. */
  writer: string
  report: BackupReport
}

// The same limits as in `kvctl status` and `kvctl backup status`.
const behindSeconds = 60
const baseLateSeconds = 2 * 24 * 60 * 60

/** contentKnown reports whether the writer has been able to list the backup's storage. */
export function contentKnown(report: BackupReport): boolean {
  return Boolean(report.line || report.revision || report.base_revision)
}

function problemOf(report: BackupReport): string {
  const cause = report.error ? `: ${report.error}` : ''
  if (Number(report.behind_seconds ?? 0) >= behindSeconds) return `Nothing was stored for ${span(report.behind_seconds)}${cause}`
  if (!contentKnown(report) && report.error) return `The backup storage cannot be read${cause}`
  if (!report.base_revision && report.error) return `The backup has no snapshot${cause}`
  if (report.error) return `The backup cannot be written${cause}`
  if (report.problem) return report.problem
  if (Number(report.base_seconds ?? 0) > baseLateSeconds) return `The newest snapshot is ${span(report.base_seconds)} old`
  return ''
}

/** Circumstances are faults that a backup's own report shows late, or never while the cluster is idle. */
export interface Circumstances {
  quorumLost?: boolean
  /** hostError is the error of the host cluster's backup, whose storage also holds the included tenants. */
  hostError?: string | undefined
}

/** backupsOf returns one entry for each backup of a cluster, or one entry that says that there is none. */
export function backupsOf(tenant: string, members: readonly Reporter[], { quorumLost, hostError }: Circumstances = {}): Backup[] {
  const all = members.flatMap(({ name, backup }) => [backup, backup?.also_included].flatMap(report => report ? [{ name, report }] : []))
  const found = [true, false].flatMap((included): Backup[] => {
    const reports = all.filter(one => (one.report.included ?? false) === included)
    const [writer] = reports.filter(one => one.report.writing)
      .sort((a, b) => Number(a.report.behind_seconds ?? 0) - Number(b.report.behind_seconds ?? 0))
    const report = (writer ?? reports[0])?.report
    if (!report) return []
    const problem = quorumLost
      ? 'Quorum is lost, so nothing can be stored. The backup resumes when quorum returns.'
      : problemOf(report) || (included && hostError ? `The host cluster’s backup cannot be written: ${hostError}` : '')
    return [{ tenant, report, problem, writer: writer?.name ?? '', state: problem ? 'failing' : report.base_revision ? 'healthy' : 'starting' }]
  })
  if (found.length > 0) return found
  return [{ tenant, report: {}, problem: '', writer: '', state: members.some(one => one.reported) ? 'no backup' : 'unknown' }]
}

/** newestPoint returns kvctl's flag for the end of a window. A window within one second has no time that could be shown. */
export function newestPoint(window: BackupWindow): string {
  const [, until] = bounds(window)
  return until.getTime() < Number(window.from_ms ?? 0) ? `--rev ${window.to_revision}` : `--at ${until.toISOString().replace('.000', '')}`
}

/** bounds rounds a window inward to whole seconds, so that both times can be restored as they are shown. */
export function bounds(window: BackupWindow): [Date, Date] {
  const to = Math.floor(Number(window.to_ms ?? 0) / 1000)
  return [new Date(1000 * Math.min(to, Math.ceil(Number(window.from_ms ?? 0) / 1000))), new Date(1000 * to)]
}
