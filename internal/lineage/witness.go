package lineage

// Witnesses returns the other members that could prove that a peer's table comes from a rolled-back
// log. The caller should check their tables before it merges the peer's whole table b. The result
// is empty unless b has a process start that is new to this member, and that process has not caught
// up with a quorum.
//
// The check is needed because a lagging member cannot tell a normal restart from a rollback. If
// this member merged a rolled-back history, its own table would conflict with the up-to-date
// members, and this member would have to stop as well.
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
