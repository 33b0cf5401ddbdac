package lineage

// Witnesses returns the members to consult before merging a peer's whole table. There are none
// unless the table has a run that this member does not know, and that has not reached a quorum.
//
// A member that lags cannot tell such a run from a restart. If the run is a rollback, merging it
// ties this member to the restored log, and it would have to stop as well.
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

// Refutes compares the whole tables of two other members, a peer and a witness. It returns a
// conflict if the peer will have to stop when it connects to the witness.
func Refutes(witness uint64, witnessTable []byte, peer uint64, peerTable []byte) *Conflict {
	t := New(peer, func(uint64) bool { return false })
	theirs, err := new(decoder).decode(witnessTable)
	if err != nil || t.Load(peerTable) != nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	// The witness may have heard from the peer's run after the peer sent its table.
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
