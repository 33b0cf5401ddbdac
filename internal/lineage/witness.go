package lineage

// Witnesses returns the third members whose tables should be checked for a rollback before a peer's
// whole table is merged. It returns none unless the peer's table has a run (a process start) that
// this member does not know, and that has not caught up with a quorum.
//
// A member that lags cannot tell whether such a run is a normal restart or a rollback. If it is a
// rollback, merging it ties this member to the restored log, and this member would have to stop as
// well.
func (t *Table) Witnesses(peer uint64, b []byte) (members []uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	all, err := t.mu.decoder.decode(b)
	if err != nil || t.conflictLocked(peer, all) != nil {
		return nil // Merge rejects the table
	}
	unconfirmed := false
	for _, h := range all {
		known := t.findLocked(h.member)
		unconfirmed = unconfirmed || known != nil && h.last().start > known.last().start && !h.last().joined
	}
	for _, e := range t.mu.entries {
		if unconfirmed && e.member != t.self && e.member != peer && !t.removed(e.member) {
			members = append(members, e.member)
		}
	}
	return members
}

// Refutes reports whether a third member (the witness) proves that a peer's Raft log was rolled
// back. It compares their whole tables, and returns a conflict if the peer will have to stop when
// it connects to the witness.
func Refutes(witness uint64, witnessTable []byte, peer uint64, peerTable []byte) *Conflict {
	t := New(peer, func(uint64) bool { return false })
	theirs, err := new(decoder).decode(witnessTable)
	if err != nil || t.Load(peerTable) != nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	// Ignore the progress that the peer's current process has made since it sent its table. The
	// witness may already have heard of it, which is not a conflict.
	for i, h := range theirs {
		if own := t.findLocked(peer); h.member == peer && own != nil && own.last().id == h.last().id {
			theirs[i].synced = min(h.synced, own.synced)
		}
	}
	if c := t.conflictLocked(witness, theirs); c != nil && c.Stop {
		return &Conflict{Member: c.Member}
	}
	return nil
}
