// Package seat assembles a seat, which is this host's member of a tenant. A seat is a cluster and
// its client API, built by the same code as the host cluster but with other cluster.Options.
// Package tenants decides when seats start and stop.
package seat
