// Package groups maps the shard and member IDs of one cluster to the group and host IDs of the Raft
// instance that all clusters of a host share. For the host cluster the mapping is the identity.
// Group IDs are stored in the Raft log and sent to peers, so the mapping must never change.
//
// # MERGED server internal tunnel
//
// Package tunnel carries the traffic between a tenant's members (seats) over the connections
// between their hosts. The host cluster uses the peer mesh directly.
//
// A frame is wrapped in a peerframe.TunnelEnvelope, which starts with the member IDs of the sender
// and the receiver. A gRPC call has the receiver's ID as a prefix of the service name, so a host
// that does not know the receiver finds no such service. The ID is not sent as metadata, because
// such a host would ignore it and pass the call to the host cluster.
//
// # Guarantees
//
//   - A message reaches only the tenant member that it was sent to, not even a later member of the
//     same tenant on the same host.
//   - As in the mesh, no frame is lost silently. If the receiver is not running, the frame is
//     returned, provided that the sender's host is reachable. The sender then knows that the frame
//     was not processed. When a tenant member stops, the tenant's other members are told that the
//     connection is down. They then know that frames that it had already accepted may be lost. In
//     both cases the member counts as down until it sends again or the connection to its host
//     breaks.
//   - Each returned frame is followed by a report that the connection is down, which the receiving
//     host ignores. The previous release sends and expects that report.
//   - After Close returns, the tenant member receives no frames and none of its calls are served.
package groups
