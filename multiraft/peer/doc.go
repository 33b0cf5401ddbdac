// Package peer owns the single port on which the members of a cluster communicate.
//
// A listener on the peer URLs accepts connections, with or without TLS, and inspects their first
// bytes. A connection that starts with the mesh magic becomes a mesh connection. A gRPC server on
// the same port handles all others.
//
//   - Mesh connections carry small frames with low latency. Two members have one connection per
//     channel and direction: a member sends on the connections that it dialed and receives on those
//     that it accepted. Channels use separate TCP connections, so that a burst on one cannot delay
//     heartbeats on another.
//   - gRPC carries bulk traffic: snapshots, range streams, watch feeds and administration.
//
// Messages on a mesh connection (frame.go, handshake.go):
//
//	message  content                               sender            handler
//	-------  -------                               ------            -------
//	hello    dialer, target and channel, and the   the dialer        Mesh, which admits the dialer
//	         URLs at which the dialer is reachable                   and dials back at those URLs
//	reply    acceptance, or why it was rejected    the target        the dialer's outgoing
//	lineage  how far each member's log has got     both, then the    Config.Lineage
//	                                               dialer
//	data     a payload of the channel              the dialer (Send) the channel's handler
//	ping     its send time, sent periodically      the dialer        Mesh, which responds
//	pong     the same time, echoed                 the target        outgoing, which closes a
//	                                                                 connection that gets none
//	receipt  confirms that bytes have arrived      the target        outgoing, as for pong
//
// Payloads on the raft channel belong to package multiraft. On the request channel, the first byte
// of a payload is its kind, which package proto/peerframe assigns to a handler.
//
// # Guarantees
//
//   - The frames of a channel arrive in the order of Send, at most once, and unmodified (they have
//     checksums).
//   - Only frames from members of the same cluster are delivered. The handshake identifies cluster,
//     sender and receiver, and Config.Allowed decides which members may connect. With mutual TLS
//     this is backed by certificates, and one member's certificate is not accepted from another
//     member. Without mutual TLS, the peer port must be on a trusted network.
//   - No frame is delivered from a member whose lineage table conflicts with the local one, which
//     means that a Raft log has gone back in time (lineage.go).
//   - A member is found at any of its peer URLs, regardless of what responds at the others. If the
//     member list is out of date, it is also found at the URLs that it has announced itself
//     (addresses.go).
//   - If the lookup of a host name fails or is slow, the member is dialed at its last known
//     addresses (names.go).
//   - The gRPC connection to a member takes the same route as the frames, and ends with them
//     (route.go). It detects neither addresses nor failed members itself.
//   - Connections are opened on first use, or in advance by Keep.
//   - If the link to a member is broken and a third member reaches both, all connections between
//     the two are relayed through the third member, with end-to-end TLS (relay.go).
//   - A gRPC call is admitted based on its header. A non-member can send only a small amount of
//     data before that check.
//   - Send never blocks, and its queue is bounded. A frame that Send accepted is lost only if its
//     connection is lost. NotifyDown is then called, and the outcome of everything in flight is
//     unknown.
//   - A connection that makes no progress and does not respond to pings for Config.DeadAfter is
//     closed.
//
// # Invariants
//
//   - At most one incoming connection per member and channel delivers frames at any time. When a
//     member reconnects, the old connection's reader exits before the new one starts, so order is
//     preserved across reconnects.
//   - Frames that were pending on a lost connection are dropped, never carried over to the next
//     connection.
//   - NotifyAccepted is called before the other side learns that its connection is established, and
//     therefore before it can have sent a frame on it.
//   - NotifyDown for a lost outgoing connection is called before the next dial.
//   - Handlers run on the connection's reader goroutine. They must be fast, because pings get no
//     response while a handler runs.
//
// # What it must never do
//
// It must never interpret frames, retry them, or panic on bytes from the network.
//
// # Lock order
//
// Mesh.mu and the follower's lock come before outgoing.mu, and that before the lineage table.
// Callbacks (handlers, NotifyDown, NotifyAccepted and Config functions) run without locks.
package peer
