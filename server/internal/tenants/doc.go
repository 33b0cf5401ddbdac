// Package tenants has further clusters run on the members of the first one, which are their hosts.
// A tenant is a whole cluster, whose members are called seats. This package knows what lies between
// tenants and hosts; what a seat is made of is package server's.
//
//	admin.go, settings.go   what root of the first cluster asks for
//	restore.go, seed.go     a tenant from a snapshot: who was asked, and each founder
//	steward.go              on the first cluster's sequencer: seats follow the hosts, purges
//	members.go              on a tenant's sequencer: its members follow its seats
//	keeper.go, local.go     on each host: the seats that are here start, stop and are thrown away
//	door.go, guest.go       on each host: a client's connection finds a seat
//	survey.go, status.go    how all tenants are; safety.go: what a host's going costs them
//
// There are no jobs. All that is wanted stands in the tenant's record, in the first cluster's
// placement group, and whoever's turn it is takes the next step from there. So a crash at any
// moment loses nothing, and a step that is done twice changes nothing.
//
// # Invariants
//
//   - A connection belongs to one tenant, and only that one's servers ever read a request of it.
//     It is let in under one door_version of the record, and ends when the seat sees another.
//   - A name below the tenants' domain never leads to the first cluster.
//   - A certificate names a user only if the tenant's own CA has signed it.
//   - A host has the data of one seat of a tenant at most. It throws that away only when the record
//     has no such seat any more, in a view that is not older than any that it has acted on; the
//     raft logs first, so that the directory tells what is left to do.
//   - A seat is gone only once the tenant has forgotten it as a member, so none of its groups has a
//     replica there.
//   - A restored tenant serves only once all its founders have their stores.
//
// # What it must never do
//
// End the process, or keep the first cluster from serving, for the sake of one tenant. Cost a
// cluster without tenants more than a goroutine that waits.
package tenants
