// Evaluates role permissions for display. The server enforces them; this code predicts which roles grant access.
import { after, compare, equal, fromBase64, next, show, type Bytes } from './bytes.ts'

export type Kind = 'READ' | 'WRITE' | 'READWRITE'

/**
 * Permission is one of a role's permissions. Without range_end, it covers one key. A range_end of one zero
 * byte means the end of the keyspace.
 */
export interface Permission { permType?: Kind, key?: string, range_end?: string }

export interface Role { name: string, permissions: Permission[] }

export interface Span { from: Bytes, to: Bytes }

const end = new Uint8Array(1)

export function spanOf(permission: Permission): Span {
  const from = fromBase64(permission.key)
  return { from, to: permission.range_end ? fromBase64(permission.range_end) : next(from) }
}

function isEnd(to: Bytes): boolean {
  return equal(to, end)
}

/** words describes the keys that a permission covers. */
export function words(permission: Permission): string {
  const { from, to } = spanOf(permission)
  const all = from.length === 0 || equal(from, end)
  if (!permission.range_end) return show(from)
  if (isEnd(to)) return all ? 'all keys' : `all keys from ${show(from)}`
  if (equal(after(from), to)) return `keys that begin with ${show(from)}`
  return `keys from ${show(from)} up to ${show(to)}`
}

export const kinds: Record<Kind, string> = { READ: 'read', WRITE: 'write', READWRITE: 'read and write' }

/** lostByGrant returns the access that a grant takes away. As in etcd, a grant replaces a permission for the same keys. */
export function lostByGrant(granted: readonly Permission[], grant: Permission): Kind | undefined {
  const old = granted.find(one => (one.key ?? '') === (grant.key ?? '') && (one.range_end ?? '') === (grant.range_end ?? ''))
  const [from, to] = [old?.permType ?? 'READ', grant.permType ?? 'READ']
  return old && from !== to && to !== 'READWRITE' ? from : undefined
}

/**
 * permits returns the roles that together grant read or write access to every key in a span, or undefined if
 * the roles do not cover the span.
 */
export function permits(roles: readonly Role[], kind: 'READ' | 'WRITE', span: Span): string[] | undefined {
  if (roles.some(role => role.name === 'root')) return ['root']
  const grants = roles.flatMap(role => role.permissions
    // READ is the enum's zero value, which the JSON response omits.
    .filter(one => (one.permType ?? 'READ') === kind || one.permType === 'READWRITE')
    .map(one => ({ role: role.name, ...spanOf(one) })))
    .sort((a, b) => compare(a.from, b.from))
  const used = new Set<string>()
  let reached = span.from
  while (isEnd(span.to) || compare(reached, span.to) < 0) {
    const best = grants.filter(one => compare(one.from, reached) <= 0 && (isEnd(one.to) || compare(one.to, reached) > 0))
      .reduce<typeof grants[number] | undefined>((a, b) => !a || isEnd(b.to) || (!isEnd(a.to) && compare(b.to, a.to) > 0) ? b : a, undefined)
    if (!best) return undefined
    used.add(best.role)
    if (isEnd(best.to)) break
    reached = best.to
  }
  return [...used]
}
