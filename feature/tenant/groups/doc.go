// Package groups lets all clusters of a host share one Raft instance and one set of connections.
//
// [Set] maps the shard and member IDs of one cluster to the group and host IDs of the Raft
// instance that all clusters of a host share. For the host cluster the mapping is the identity.
// Group IDs are stored in the Raft log and sent to peers, so the mapping must never change.
//
// [Tunnels] carries the traffic between a tenant's members over the connections between their
// hosts. tunnel.go lists its guarantees. The host cluster uses the peer mesh directly.
package groups
