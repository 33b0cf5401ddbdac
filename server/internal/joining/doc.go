// Package joining determines the identity of a starting Member: from its data directory, from the
// bootstrap flags, or by asking a running cluster. It also serves the join requests of new members.
//
// A member that has lost its data directory must never start again under its old ID, because it may
// have voted and acknowledged writes. Every path that creates an identity checks this with the
// peers that it can reach.
package joining
