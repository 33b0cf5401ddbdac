// Package joining determines the identity of a starting Member: from its data directory, from the
// bootstrap flags, or by asking a running cluster. It also serves the join requests of new members.
//
// A member that has lost its data directory must never start again under its old ID, because it may
// have voted and acknowledged writes. Every path that creates an identity checks this with the
// peers that it can reach.
//
// # MERGED server pods
//
// Package pods keeps a cluster's membership in line with the Kubernetes StatefulSet that runs its
// members.
//
// Kubernetes gives no reason when it terminates a pod. A restart, a pause of the whole cluster
// (zero replicas) and a scale-down all look the same to the process. A member that is told to stop
// therefore reads its StatefulSet. If its pod will not be recreated, the member leaves the cluster
// before it exits, as with `member remove`, and its replicas move to other members first.
//
// A member whose pod will be recreated waits until it is safe to stop, so operators can drain nodes
// or delete pods without checking first. In both cases, the member first keeps serving for a few
// seconds, until Services stop sending it new connections.
//
// A pod on a lost node cannot do any of this. The sequencer's member therefore looks for members
// that are down and whose pods will not be recreated, and removes them when that is safe.
//
// A member without a configured zone uses its node's zone ([StatefulSet.Zone]).
//
// It must never remove a member whose pod may come back. No member is removed if the StatefulSet
// cannot be read, is being deleted, or is scaled to zero.
package joining
