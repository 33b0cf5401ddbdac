// Package testutil has the helpers that the tests of several packages share. Only tests may import
// it. It must not import package clusterstate, because that package's own tests use it.
//
//   - [NewSeed] gives a random test a new seed on each run.
//   - [ReservePort] reserves a loopback port for a member that stops and restarts on the same port.
//     A port that is merely found free and then released can be taken at any time, most often by an
//     outgoing connection.
//   - [NewCA] creates X.509 certificates in memory. They are valid for one hour before and after
//     their creation.
//   - [ConnFunc] fakes the gRPC connection to another member, and responds to unary calls with a
//     function.
//   - [TTLLeft] bounds a lease's remaining TTL by the time that has really passed.
//   - [InitCluster] describes a small cluster.
package testutil
