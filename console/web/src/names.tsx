// Formats keys, shard boundaries and members for display.
import { fromBase64, printable, show } from './bytes.ts'
import { id } from './format.ts'
import type { MemberStatus, Replica, Status, Traffic } from './types.ts'

export function memberName(name: string | undefined, member: string | undefined): string {
  return name ? printable(name) : id(member)
}

export function nameIn(members: readonly MemberStatus[] | undefined, member: string | undefined): string {
  return memberName(members?.find(one => one.member_id === member)?.name, member)
}

/** bound formats a shard boundary. Boundaries that are not user keys are shown in parentheses. */
export function bound(key: string | undefined, internal: boolean | undefined, open: 'start' | 'end'): string {
  const bytes = fromBase64(key)
  if (internal) return bytes.length === 0 ? '(internal)' : `(internal ${show(bytes)})`
  return bytes.length === 0 ? `(${open})` : show(bytes)
}

export function Key({ text }: { text: string }) {
  return <span class={text.startsWith('(') ? 'key open' : 'key'} title={text}>{text}</span>
}

export function sum(traffic: Traffic | undefined): number {
  return (traffic?.reads ?? 0) + (traffic?.writes ?? 0)
}

/**
 * condition lists a replica's unusual states, such as "joining" or "down". It is empty for a normal replica.
 */
export function condition(replica: Replica): string {
  const words = []
  if (replica.joining) words.push('joining')
  else if (replica.leaving) words.push('leaving')
  else if (replica.non_voting) words.push('non-voting')
  if (replica.rebuild) words.push('rebuild')
  if (replica.corrupt) words.push('corrupt')
  if (replica.down) words.push('down')
  return words.join(', ')
}

/** word quotes a command argument for the shell, if necessary. */
export function word(text: string): string {
  return /^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", `'\\''`)}'`
}

export function byName(a: MemberStatus, b: MemberStatus): number {
  return memberName(a.name, a.member_id).localeCompare(memberName(b.name, b.member_id), 'en', { numeric: true })
}

/** allMembers returns the members of a status by name, including those that are being removed. */
export function allMembers(status: Status | undefined): MemberStatus[] {
  return [...status?.members ?? [], ...(status?.removals ?? []).flatMap(one => one.status ?? [])].sort(byName)
}

export function beingRemoved(status: Status, member: MemberStatus): boolean {
  return status.removals?.some(one => one.member_id === member.member_id) ?? false
}
