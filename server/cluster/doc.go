// Package cluster assembles the data path of one cluster on a host: the placement node, the shard
// replicas, the router, the watch hub, leases and authentication. The host cluster and every tenant
// are built by the same code, and differ only in their [Options]. The client API and the operator
// features are built on top of a Cluster, by package server.
//
// [Open] constructs each component from those before it. The components have cyclic dependencies in
// two places, and both are broken by registration:
//
//   - The router and the hub read the local replicas, and the replicas call the router and the hub.
//     The router and the hub get a replicaTable, which is empty until the manager is added to it.
//   - The data path calls a few functions of components that are built later. These are the hooks,
//     which are registered before [Cluster.Start] and before peers can connect.
package cluster
