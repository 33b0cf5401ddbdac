// Whether the cluster behind these pages is a tenant, and where the consoles of tenants are.
import type { Member } from './types.ts'

let tenant = false
let name = ''

/** setTenantName stores the name that a tenant sends with its member list. Older releases send none. */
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

/** recognise tells a tenant by its members, which have no addresses of their own. Any user may list them. */
export function recognise(members: readonly Member[] | undefined): void {
  tenant = (members ?? []).some(one => one.peerURLs?.some(url => /^http:\/\/seat-\d+\.invalid:2380$/.test(url)))
}

/** inTenant: the members follow their hosts, and tell nothing of their machines. */
export function inTenant(): boolean {
  return tenant
}

/** consoleAt is the console at one of a tenant's client URLs, on a host that is known to be in reach if it has one there. */
export function consoleAt(urls: readonly string[] | undefined, reached: string): string | undefined {
  // Members say these, and only what leads to a page becomes a link.
  const pages = (urls ?? []).filter(url => /^https?:\/\//.test(url) && URL.canParse(url)).map(url => new URL('/console/', url))
  return (pages.find(url => url.hostname === reached) ?? pages[0])?.href
}
