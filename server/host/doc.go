// Package host owns what a process has only once, however many clusters run in it: the data
// directory and its disks, the file descriptor budget, the storage engine, the peer port and the
// Raft log.
//
// The host does not import the clusters. A cluster registers for the events that concern it
// ([Host.Attach], [Host.OnCorruption]), and the host drops events for which nothing is registered.
// Peers can connect only after [Host.Listen].
//
// A host fails when another program removes its Raft log or its identity files, because the writes
// that it acknowledged from then on would not survive a restart.
//
// [CloseStack] shuts down the components of a host or cluster in the reverse order of their
// startup, including after a startup that failed halfway.
package host
