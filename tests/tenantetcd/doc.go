// Command tenantetcd stands in for the program etcd in etcd's own tests (tests/etcd, mode tenant).
// It takes etcd's flags and starts the kvd in its directory with them, but it is a tenant that
// serves at the client URL. The first member of each cluster makes that tenant, and has neighbours
// beside it: one that is loud, and others that are made, damaged on its disk, and deleted.
//
// It says that it is ready when the tenant serves at this member, and ends as kvd does.
package main
