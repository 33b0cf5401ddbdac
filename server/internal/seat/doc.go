// Package seat assembles this host's member of a tenant, which the code calls a seat. A seat
// consists of a cluster's data path and its client API. It is built by the same code as the host
// cluster, but with different cluster.Options. Package tenantnode decides when seats start and
// stop.
package seat
