// Package proxy listens at the address that clients use for etcd and forwards their requests to it.
// After a migration's cutover, it forwards them to the new cluster. Clients see a pause but no
// errors.
//
// # How it detects the cutover
//
// The proxy needs no notification. Several times per second it asks the current cluster, through
// the raft log, whether the fence (package fence) is active. While it is, requests wait. As soon as
// the other cluster accepts writes and has at least the last revision, requests go there. If the
// fence is lifted instead, they continue to the same cluster. Any number of proxies therefore
// switch on their own, and a restarted proxy finds the right cluster.
//
// # Guarantees
//
//   - A write is retried only if the fence rejected it, which means that it certainly did not
//     apply.
//   - No request goes to a cluster that had already been replaced when the request arrived. A
//     request is sent only if the last check that found no fence is more recent than checkValidity,
//     or after a new check. The migration must therefore open the new cluster no earlier than
//     fence.Notice after raising the fence.
//   - A watch resumes at the exact next event on the other cluster, and also after a member
//     failure, without its client noticing. Revisions are the same in both clusters.
//   - Keep-alives reach their leases during the pause. A client that is waiting for a lock or an
//     election keeps waiting on the other cluster.
//   - A keep-alive succeeds only if its cluster had not been replaced after it renewed the lease.
//   - JSON and WebSocket requests for etcd's API become gRPC calls first, so all this holds for
//     them too.
//
// # Limitations
//
// The proxy presents its own certificate, but never lends that certificate's user to a client. With
// authentication enabled, clients must therefore log in with a password. Simple tokens of one
// cluster are invalid in the other. After the cutover, streams that use such a token end with an
// error, after which etcd's clients log in again and continue automatically.
package proxy
