// Package groups maps the shard and member IDs of one cluster to the group and host IDs of the Raft
// instance that all clusters of a host share. For the host cluster the mapping is the identity.
// Group IDs are stored in the Raft log and sent to peers, so the mapping must never change.
package groups
