// Package joining decides how a member enters its cluster, and when a member in a Kubernetes
// StatefulSet leaves it.
//
// # Identity
//
// A starting member gets its [Identity] from its data directory, from the bootstrap flags, or from
// a running cluster. The package also serves the join requests of new members.
//
// A member that has lost its data directory must never start again under its old ID, because it may
// have voted and acknowledged writes. Every path that creates an identity checks this with the
// peers that it can reach.
//
// # StatefulSets
//
// Kubernetes gives no reason when it terminates a pod. A restart, a pause of the whole cluster
// (zero replicas) and a scale-down all look the same to the process. A member that is told to stop
// therefore reads its [StatefulSet], and keeps serving until Services stop sending it connections:
//
//   - If its pod will be recreated, the member waits until it is safe to stop. Operators can thus
//     drain nodes or delete pods without checking first.
//   - Otherwise, the member moves its replicas and leaves the cluster, as with `member remove`.
//
// A pod on a lost node can do neither. The sequencer's member therefore looks for members that are
// down and whose pods will not be recreated, and removes them when that is safe.
//
// A member whose pod may come back must never be removed. No member is removed if the StatefulSet
// cannot be read, is being deleted, or is scaled to zero.
//
// A member without a configured zone uses its node's zone ([StatefulSet.Zone]).
package joining
