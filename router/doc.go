// Package router brings each request of a client to the shards that hold its
// keys, and their answers back: a gateway's half of the work. It holds no data
// and decides nothing about it.
//
// # What it promises
//
//   - A request inside one shard goes to the shard's owner: called directly
//     where that is this member, else forwarded on the one request channel of
//     the mesh between the two members, which batches whatever is ready.
//   - Stale routes teach ([routes]): whatever an owner or replica says about
//     ranges and owners is taken over if it is newer, and the request goes on. Who answers as
//     the owner is asked first the next time.
//     Splits, moves and changes of owners are latency for the client, not errors.
//   - A write is sent a second time only if it is certain that the first one was
//     not written. Whatever was sent and lost its answer ends in an error that
//     says that its fate is unknown.
//   - A read over several shards is the state at one revision R, which was
//     obtained after the request arrived ([Router.Range]).
//   - Memory per request is bounded by what the client asked to have in one
//     answer; streams by a chunk.
//
// # The way of a request
//
// [Router.Do] (kv.go) finds the span of keys that a request touches. The courier (flight.go) looks
// up the shard that holds it (routes.go) and calls the shard's owner, here or through the link to
// the member that has it (link.go), whose router hands it on (served.go). After a failed try
// courier.nextTry decides about another one.
//
// Three parts are built on the courier: reader (range.go) for ranges and all else that reads at one
// revision, staleReader (serializable.go) for serializable ranges, and transactions (txn.go) for
// those over several shards.
//
// # Frames and calls
//
// Frames travel on the members' request channel. The first byte of each is its kind.
//
//	frame              what it says                        who sends it        who handles it
//	-----              ------------                        ------------        --------------
//	frameRequest       a client's request, or a step of    a gateway           link.request,
//	                   a transaction over several shards                       then shard.Replica.Do
//	frameReply         its response, or why not            the member asked    link.reply
//	frameCancel        nobody waits for the reply any more a gateway           link.canceled
//	frameResolve       which revisions are resolved in     a gateway           link.resolve,
//	                   these shards?                                           then shard.Replica.Resolve
//	frameResolveReply  for some of them, or all            the member asked    link.resolveReply
//	frameFarewell      what is without a reply was not     a member that       link.left
//	                   carried out                         stops
//
// One goroutine writes all frames that are pending with one system call, and the reader's goroutine
// calls the handler.
//
// What is large or rare is a call of gRPC on the peer port: the services Shards (streams of keys,
// splits, the state of replicas), Leases (steps about client leases) and Histories (what the source
// of a standby did).
//
// # How a large range is read
//
// The owner of each shard only confirms: at revision R, generation G, every
// write up to R is applied at index I. A replica that has applied I, still has
// generation G and has not collected what R needs then is as good as the owner.
// The gateway reads its own copy if it has one ([Replica].View checks all of
// that in the very snapshot that it reads), else a copy in its zone
// (near.go) or the owner streams the keys over the bulk connection. So the request channel is
// spared whatever the answer's size.
//
// # How the past is read
//
// [Router.ReadPast] reads a range as it was at a revision, in the order of keys and in pages of
// bounded size: what looks at the past inside of a member, such as an undo, goes by it.
// [Router.PastRange] and [Router.Versions] are the same for clients (kvdpb's service History). They
// reach below the compaction revision, down to Config.Oldest. All other reads end at the compaction
// revision, whatever the replicas still hold.
//
// # What it must never do
//
// Retry an ambiguous write; let a request block the reader goroutine of a mesh
// connection; hold a lock while calling a replica, the mesh or a callback.
package router
