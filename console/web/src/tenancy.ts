// Detects whether the console is connected to a tenant, and builds links to tenants' consoles.
import type { Member } from './types.ts'

let tenant = false
let name = ''

/** setTenantName stores the name that a tenant sends with its member list. */
export function setTenantName(sent: string | null): void {
  name = /^[a-z0-9-]{1,63}$/.test(sent ?? '') ? sent as string : ''
}

export function tenantName(): string {
  return name
}

/** forTenant makes a kvctl command apply to this tenant. Only Command calls it. Commands in the status already name the tenant. */
export function forTenant(command: string): string {
  return name ? command.replace(/^kvctl (?!--tenant )/, `kvctl --tenant ${name} `) : command
}

/** recognise detects a tenant by its members' placeholder peer URLs. Any user may list the members. */
export function recognise(members: readonly Member[] | undefined): void {
  tenant = (members ?? []).some(one => one.peerURLs?.some(url => /^http:\/\/seat-\d+\.invalid:2380$/.test(url)))
}

/**
 * inTenant reports whether the cluster is a tenant. The host cluster manages a tenant's members, and they
 * report no details about their machines.
 */
export function inTenant(): boolean {
  return tenant
}

/**
 * consoleAt returns the console URL for one of a tenant's client URLs. It prefers `reached`, a host that is
 * known to be reachable.
 */
export function consoleAt(urls: readonly string[] | undefined, reached: string): string | undefined {
  // The URLs come from the members, so only link to valid HTTP and HTTPS URLs.
  const pages = (urls ?? []).filter(url => /^https?:\/\//.test(url) && URL.canParse(url)).map(url => new URL('/console/', url))
  return (pages.find(url => url.hostname === reached) ?? pages[0])?.href
}
