// Package direct tests kvd's direct client, which sends each request to the shard's owner, against
// clusters of real members. The tests check that:
//
//   - Clients see no errors and lose no data while shards and owners change.
//   - Requests take no extra network hop once the cluster is stable.
//   - Responses during member failures pass the same checks as those of etcd's client
//     (tests/history).
package direct
