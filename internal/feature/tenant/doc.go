// Package tenant groups the code that runs and manages tenants, which are isolated clusters on the
// members of a host cluster. Package feature describes the subpackages.
//
// The placement group stores the tenants (placement/clusterstate/tenants.go), placement/seating
// chooses their hosts, and server/internal/seat assembles a tenant member.
package tenant
