// Package tunnel lets further clusters talk through the connections that their hosts have with each
// other. The first cluster uses the mesh itself, and sends what it always has.
//
// A frame travels inside one of kind [Frame], behind its cluster's number. A call of gRPC has the
// number before the name of its service, so that a host which knows nothing of the cluster finds no
// such service. Metadata would be ignored there, and the call would reach the first cluster.
//
// # What it promises
//
//   - Nothing that a cluster sends reaches one of another number.
//   - Who sends to a host where its cluster does not run, or has ended, is told that the connection
//     is down: as with the mesh, no frame is lost in silence.
//   - Once Close has returned, no frame is handed to the cluster and none of its calls is served.
package tunnel
