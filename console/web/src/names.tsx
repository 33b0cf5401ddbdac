// Formats keys, shard boundaries and members for display.
import { decode, encode, fromBase64, printable, show, type Bytes } from './bytes.ts'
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

/** word quotes a command argument for the shell, if necessary. Unprintable bytes get the $'…' form of bash and zsh. */
export function word(argument: string | Bytes): string {
  const bytes = typeof argument === 'string' ? encode(argument) : argument
  const text = decode(bytes)
  if (text === undefined || printable(text) !== text) {
    return `$'${Array.from(bytes, byte => /[\w ./:-]/.test(String.fromCharCode(byte)) ? String.fromCharCode(byte) : '\\x' + byte.toString(16).padStart(2, '0')).join('')}'`
  }
  return /^[\w@%+:,./-][\w@%+=:,./-]*$/.test(text) ? text : `'${text.replaceAll("'", `'\\''`)}'`
}

/**
 * commandWith appends keys or names to a command, which takes them literally. It returns no command if one has a zero
 * byte, which no shell can pass.
 */
export function commandWith(command: string, ...operands: (string | Bytes)[]): string {
  const all = operands.map(one => typeof one === 'string' ? encode(one) : one)
  if (all.some(one => one.includes(0))) return ''
  const likeFlag = all.some(one => /^[\p{Pd}−]/u.test(new TextDecoder().decode(one)))
  return [command, ...likeFlag ? ['--'] : [], ...all.map(word)].join(' ')
}

export function byName(a: MemberStatus, b: MemberStatus): number {
  return memberName(a.name, a.member_id).localeCompare(memberName(b.name, b.member_id), 'en', { numeric: true })
}

/** allMembers returns the members of a status by name, including those that are being removed. */
export function allMembers(status: Status | undefined): MemberStatus[] {
  return [...status?.members ?? [], ...(status?.removals ?? []).map(one => one.status)].sort(byName)
}

/** mayStop reports whether a member is safe to stop. */
export function mayStop(member: MemberStatus): string {
  if (!member.up) return 'already down'
  return member.stop_costs ? 'no: writes would block' : 'yes'
}

export function beingRemoved(status: Status, member: MemberStatus): boolean {
  return status.removals?.some(one => one.member_id === member.member_id) ?? false
}
