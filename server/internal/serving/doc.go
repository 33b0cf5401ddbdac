// Package serving builds the client API and the operator features of one cluster on top of its data
// path (package cluster). It is the same for the host cluster and for tenants, except that a tenant
// has no ports and cannot use what would affect its hosts.
package serving
