// Command tenantetcd replaces the etcd binary in etcd's own tests (tests/etcd, mode tenant). It
// accepts etcd's flags and uses them to start the kvd binary that is in the same directory, but
// arranges for a tenant to serve the client URL. The first member of each cluster creates that
// tenant. It also creates neighboring tenants: a noisy one, and others that are created, corrupted
// on disk and deleted.
//
// The command reports readiness once the tenant serves on this member, and exits with kvd's exit
// code.
package main
