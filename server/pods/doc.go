// Package pods has a cluster follow the Kubernetes stateful set in whose pods its members run.
//
// Kubernetes ends a pod without a reason: a restart, a pause of the whole store (zero replicas) and
// a smaller cluster look the same to its process. So a member that is told to stop reads its
// stateful set. Where that will never make its pod again, the member leaves the cluster before it
// ends, as after `member remove`, and its replicas are on others by then.
//
// A member that comes back waits until the others can do without it: whoever drains nodes, or
// deletes pods, need not ask first. Before all that it serves on for some seconds, until services
// send it no new connections.
//
// A pod whose node was lost says nothing. So the member that owns the sequencer looks for members
// that are down and whose pods will not be made again, and removes them when the cluster can do
// without.
//
// A member that was given no zone takes that of its node ([Set.Zone]).
//
// It must never remove a member whose pod may come back. When the stateful set cannot be read, is
// being deleted, or is scaled to zero, everybody stays.
package pods
