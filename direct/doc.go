// Package direct makes etcd's client send each request to the kvd member that owns its keys, which
// saves one network hop. Use [New] in place of clientv3.New:
//
//	client, err := direct.New(clientv3.Config{Endpoints: endpoints})
//
// Everything that uses the client then takes the direct route: its KV interface, and packages built
// on it, such as etcd's concurrency and namespace. Watches and leases still use the stock client's
// round-robin order. They would gain little: a member receives a shard's events only once for all
// its watchers, and keep-alives are infrequent.
//
// # Guarantees
//
//   - All guarantees of the stock client hold, because this is the stock client. Any kvd member
//     handles any request correctly, and this package only chooses which of the client's
//     connections a request uses. It sends no requests of its own, retries nothing and changes no
//     response.
//   - It opens no additional connections. The client connects to the configured endpoints, or to
//     those that clientv3.Client.Sync finds. The owner is contacted directly only if it is one of
//     those endpoints, so list all members.
//   - The stock client's round-robin order is used if the owner is unknown, is not connected or has
//     not responded recently, if a request spans several shards, and for serializable reads.
//
// # How it finds owners
//
// Some requests ask which member executed them (proto/servedby): requests for keys whose owner is
// unknown, and one request per shard per second. The response names the owner, its key range, and
// the member at the other end of the connection. After a split, merge, move or owner change,
// requests take one extra hop until one of them asks again. A server that does not support this
// query, such as etcd, handles the request normally and is used as with the stock client.
package direct
