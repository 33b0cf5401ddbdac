// Identifies the cluster, so that the consoles of two clusters do not look alike.
import { printable } from './bytes.ts'
import { id } from './format.ts'
import { tenantName } from './tenancy.ts'

let name = ''
let context = ''
let clusterId = ''

/** setCluster stores the cluster's ID and its name: kvctl's context, or the address in the browser. */
export function setCluster(newName: string, decimalId: string | undefined, isContext: boolean): void {
  context = isContext ? newName : ''
  name = printable(newName)
  clusterId = decimalId ? id(decimalId) : ''
}

/** contextName returns the context of the kvctl that serves this console, if there is one. */
export function contextName(): string {
  return context
}

/** clusterNames returns what is known of the tenant, the name and the ID, in that order. */
export function clusterNames(): string[] {
  return [tenantName() && `tenant ${tenantName()}`, name, clusterId && `cluster ${clusterId}`].filter(Boolean)
}
