// Package seating decides which hosts run each tenant's members. The code calls a tenant member a
// "seat". The package has no side effects: it takes hosts and tenant records, and returns updated
// records.
//
// It only marks tenant members as joining or leaving. The tenant then changes its own membership.
// It adds the new member before it removes the old member, so that no raft group loses quorum.
//
// # Goals, in order of priority
//
//  1. No tenant member is on a removed host. No tenant member is on a host that has been down for a
//     long time, if another host can run it.
//  2. Each tenant has three members, if there are enough hosts, and five if the host cluster has
//     five replicas. In a cluster that an earlier release created, tenants that began with three
//     members keep three.
//  3. The members of a tenant are in different zones.
//  4. No host is short of disk space while another has much more (see package capacity).
//  5. All hosts with ample space run about the same number of tenant members.
//
// A tenant moves one member at a time. It shrinks, and moves members for the last three goals, only
// while all its hosts are up.
package seating
