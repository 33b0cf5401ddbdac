// Package tunnel lets the seats of tenants talk through the connections that their hosts have with
// each other. The first cluster uses the mesh itself, and sends what it always has.
//
// A frame travels inside one of kind [Frame], behind the member ids of sender and receiver. A call
// of gRPC has the receiver's before the name of its service, so that a host which knows nothing of
// the seat finds no such service. Metadata would be ignored there, and the call would reach the
// first cluster.
//
// # What it promises
//
//   - Nothing that a seat sends reaches another one than it was sent to, be that a later seat of
//     the same tenant on the same host.
//   - As with the mesh, no frame is lost in silence. One that finds no seat comes back, if its
//     sender's host can be dialled, so that is known not to have been done. What a seat has taken
//     is covered by the word that the connection is down, which goes to all others when it ends.
//     Either way the seat counts as not alive until it is heard of, or the connection with its host
//     breaks.
//   - Hosts of releases that bring no frames back say that the connection is down instead. For
//     their sake that word also follows each frame that comes back, and means nothing there.
//   - Once Close has returned, no frame is handed to the seat and none of its calls is served.
package tunnel
