package lineage

// Witnesses returns the third members whose tables could prove that a peer's Raft log was rolled
// back. b is the peer's whole encoded table. The caller should compare b with the tables of those
// members before it merges b.
//
// The result is empty unless b lists a process start that this member has not heard of, and that
// process has not caught up with a quorum.
//
// The check is needed because a lagging member cannot tell a normal restart from a rollback. If
// this member merged a rolled-back history, its own table would conflict with those of the
// up-to-date members. This member would then have to stop as well.
func (t *Table) Witnesses(peer uint64, b []byte) (members []uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	all, err := t.mu.decoder.decode(b)
	if err != nil || t.conflictLocked(peer, all) != nil {
		return nil // no witnesses are needed, because Merge rejects the peer's table anyway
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
	// Ignore the writes that the peer's current process has made since it sent its table. The third
	// member (the witness) may already know of those writes, and that must not count as a conflict.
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
