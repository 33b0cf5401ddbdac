// Package rafttail applies the end of a shard's Raft log to a temporary copy of a replica, for a
// snapshot without quorum.
//
// A replica applies an entry only once it knows that the entry is committed, and it does not store
// that knowledge at once. Without quorum, its log can therefore hold acknowledged writes that it
// never applies, above all after a restart. The same entries may also be writes that were never
// acknowledged. Their clients were told that the outcome is unknown.
//
// The package must never change the running replica or its log.
package rafttail
