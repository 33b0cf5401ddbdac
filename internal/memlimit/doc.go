// Package memlimit limits the memory that clients can make a process hold, and divides that memory
// among the clusters of a host.
//
// # Building a response
//
// A [Capacity] is the memory budget for all responses of a process. The size of a response is known
// only when it is complete, so a response reserves memory step by step while its keys are read
// ([NewReservation.Take]). It never waits at that point, because it holds snapshots and latches. If
// no memory is left, the response is discarded and its memory is released. The request then waits
// for a larger reservation ([NewReservation.Again]) and runs again. That reservation is twice the
// size that the response had reached, or the size of the cluster's last large response. If that
// much does not become free soon, the request runs as soon as it can get further than before. A
// request that holds memory never waits for more, so there is no deadlock. A request keeps its
// place in the queue across attempts, and may reserve more memory while newer requests wait. A
// response larger than the whole Capacity is rejected.
//
// The first megabyte of a response is exempt from waiting, so that small responses do not wait
// behind large ones. The total of these exempt bytes is limited too. Beyond that limit, they must
// be reserved like all other bytes. Many large responses can reach the limit with their first
// megabytes, so it is higher for small responses.
//
// # Fair shares
//
// A [Share] tracks one cluster's use of the Capacity. If there are several clusters, each may hold
// no more memory than remains free. So one busy tenant leaves about half of the memory to the
// others, and two leave about a quarter. There are two exceptions:
//
//   - A cluster that holds at most a sixteenth of the Capacity may add one response of any size.
//   - A cluster may use a sixteenth for smaller responses, whatever its larger ones hold.
//
// A cluster starves if it holds at most a sixteenth and its queue stands still. All clusters then
// get only these exceptions for a while. That frees memory, but never stops a cluster entirely.
//
// The requests of one cluster wait in arrival order, except that its connections are served
// round-robin ([Flow]). Among clusters, the one that holds the least memory goes first, and then
// the one that has waited longest.
//
// # Clients that do not read
//
// A response holds its memory until it is written or its connection closes. While requests are
// waiting, a response that makes no progress is aborted by closing its connection. The timeout is
// short if the response's cluster uses more than an equal part of the memory while a waiting
// cluster uses less. Otherwise the timeout is longer.
//
// Clients often freeze together, and more of their requests may be queued. So while stalled
// responses hold most of a cluster's memory, any of its requests that fits may run, the newest
// first. A client that has just sent a request is the least likely to be frozen.
//
// A request that arrives after the stall was evident may also borrow up to half of the free memory,
// beyond its cluster's share. A cluster has one borrower at a time, so clients that keep freezing
// cannot fill the Capacity. The loan does not shorten the timeouts of the cluster's other
// responses.
//
// # Tenants
//
// A tenant also has a [Budget] for all other memory that its clients occupy. Large requests wait
// for memory in a second Capacity. Connections, calls, watches and leases are counted in an
// [Account], which is the tenant's part of a memory pool that all tenants share. They are rejected
// if they do not fit. Watch events are counted in a second Account. While that Account is full,
// events stay on disk, and clients that do not read their events are disconnected ([Sender]). An
// Account may hold a fixed fraction of its pool's free memory, and always a small minimum.
package memlimit
