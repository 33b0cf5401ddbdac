// Package seating decides which hosts run each tenant's members (seats). It has no side effects: it
// takes hosts and tenant records, and returns updated records.
//
// It only marks seats as joining or leaving. The tenant then changes its own membership, adding the
// new seat before it removes the old one, so that no raft group loses quorum.
//
// # Goals, in order of priority
//
//  1. No seat is on a removed host, or on a lost host if another host can take it.
//  2. Each tenant has three seats, if there are enough hosts, and five if the host cluster has five
//     replicas. In a cluster that an earlier release created, tenants that began with three seats
//     keep three.
//  3. The seats of a tenant are in different zones.
//  4. All hosts have about the same number of seats.
//
// A tenant moves one seat at a time. It shrinks, and moves for the last two goals, only while all
// its hosts are up.
package seating
