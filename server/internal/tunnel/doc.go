// Package tunnel carries the traffic between a tenant's members (seats) over the connections
// between their hosts. The host cluster uses the mesh directly.
//
// A frame is wrapped in a peerframe.TunnelEnvelope, after the member ids of the sender and the
// receiver. A gRPC call has the receiver's id as a prefix of the service name, so a host that does
// not know the seat finds no such service. Such a host would ignore metadata and pass the call to
// the host cluster.
//
// # Guarantees
//
//   - A message reaches only the seat that it was sent to, not even a later seat of the same tenant
//     on the same host.
//   - As in the mesh, no frame is lost silently. A frame that finds no seat is returned if the
//     sender's host is reachable, so the sender knows that it was not processed. When a seat stops,
//     all other seats are told that the connection is down, which covers the frames that it had
//     accepted. In both cases the seat counts as down until it sends again or the connection to its
//     host breaks.
//   - Hosts of older releases report the connection as down instead of returning frames. For their
//     sake, that report also follows each returned frame. Newer hosts ignore it there.
//   - After Close returns, the seat receives no frames and none of its calls are served.
package tunnel
