// Package link carries the router's requests between two members. It encodes frames, matches
// replies to calls, bounds the requests in flight, and drains a member that shuts down. It does not
// choose routes, retry or execute requests.
//
// # Frames
//
// Frames travel on the mesh's request channel. The first byte of a frame is its kind.
//
//	frame              content                             sender              handler
//	-----              -------                             ------              -------
//	FrameRequest       a client's request, or a step of    a gateway           the router, between
//	                   a cross-shard transaction                               Link.Begin and Link.End
//	FrameReply         the response or an error            the queried member  Link.Handle
//	FrameCancel        the reply is no longer needed       a gateway           Link.Handle
//	FrameResolve       a query for the resolved revisions  a gateway           the router, in
//	                   of some shards                                          Link.RunQuery
//	FrameResolveReply  the result for some or all of them  the queried member  Link.Handle
//	FrameFarewell      requests that have no reply were    a member that is    Link.Handle
//	                   not executed                        shutting down
//
// Handlers run on the connection's reader goroutine, and must not block.
//
// # Invariants
//
//   - Only the goroutine that removes a [Call] from the pending calls completes it.
//   - A call fails with [ErrNoReplica] only if the peer did not execute it (see drain.go).
//   - No lock is held during a call to the mesh or to a callback.
package link
