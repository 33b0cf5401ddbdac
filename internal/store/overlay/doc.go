// Package overlay lets a request see writes that are ordered before it, but are not in the store
// yet. Competing writes use it to share a commit.
//
// Writes that have no revisions yet get placeholders ([Provisional]), which are replaced once the
// revisions are assigned ([Assigned]).
package overlay
