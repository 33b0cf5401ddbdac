// Package room limits the memory that clients can make a process hold, and divides that memory
// among the clusters of a host.
//
// # Building a response
//
// The size of a response is known only when it is complete. So a response reserves memory step by
// step while it is read ([Answer.Take]) and never waits there, because a reader holds snapshots and
// latches. If no memory is left, the response is discarded. The request then waits, holding
// nothing, for twice the size it had reached or for the size of its share's last large response
// ([Answer.Again]), and is evaluated again. A request that holds memory never waits for more, so
// there is no deadlock. It keeps its place in the queue across attempts, and may grow while younger
// requests wait. A response larger than the whole [Room] is rejected.
//
// The first megabyte of a response is exempt, so that small responses do not wait behind large
// ones. Exempt bytes have limits of their own, beyond which they count like any others.
//
// # Fair shares
//
// Each cluster has a [Share]. While there are several, a share may hold no more than what remains
// free, except for a single response. So one busy tenant leaves half of the memory to the others,
// and two leave a quarter or more. Requests of one share wait in arrival order, except that
// connections take turns ([Flow]). The share that holds the least goes first.
//
// # Clients that do not read
//
// A response holds its memory until it is written or its connection closes. While requests are
// waiting, a response that makes no progress is aborted by closing its connection: soon if its
// share is above an equal part and a waiting share is below, and after a longer timeout otherwise.
//
// # Tenants
//
// A tenant also has a [Budget] for all other memory that its clients occupy. Large requests wait in
// a second Room. Connections, calls, watches and leases are charged to an [Account], and are
// rejected if they do not fit. Watch events are charged to a second Account, and stay on disk while
// it is full; clients that do not read their events are then disconnected ([Sender]). An account
// may hold a fixed part of what is free in its pool, and always a small minimum.
package room
