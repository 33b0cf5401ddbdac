// Package tenantcmd implements `kvctl tenant`, which manages tenants through the host cluster. The
// global --tenant flag belongs to cmd/kvctl/cli.
package tenantcmd
