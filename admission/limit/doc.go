// Package limit enforces the cluster's rate limits: the requests, writes and bytes per second that
// are allowed for a key prefix or a user.
//
// # Sharing a limit between members
//
// Each member has a share of every rate and enforces it on its own clients. Shares follow demand. A
// [Limiter] measures what its clients use and wait for. The sequencer's member divides each limit
// according to the members' recent reports ([Division]), so that the shares add up to the limit.
// While the sequencer is unreachable, a member keeps its current share.
//
// Shares are more robust than tokens drawn from a central bucket, which are lost or sit idle on the
// member that drew them. A message about a share may be lost, late or duplicated without harm.
//
// # Admitting a request
//
//  1. A request is subject to every limit that matches its key prefix and its user (type table).
//     What it uses of them is its [Bill].
//  2. It passes when none of its rates is exhausted, and is then charged the whole bill. So a large
//     request passes too, and later requests wait longer. The response is charged afterwards. Both
//     charges may leave a debt.
//  3. A request that cannot pass is queued for up to one second and then rejected. Rejecting it
//     immediately would make all clients retry at once.
//  4. Each rate has its own queue, so reads do not wait behind excess writes.
//
// # Constraints
//
// Without limits, a request costs only one pointer load. The queued requests never exceed
// [maxPlaces].
package limit
