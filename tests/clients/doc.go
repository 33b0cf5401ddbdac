// Package clients tests what kvd's clients see. It sends the same HTTP, WebSocket and gRPC
// requests to kvd and to etcd, directly and through nginx, and compares the results. It also runs
// the tests in the directory etcd3, which use the npm package of that name.
package clients
