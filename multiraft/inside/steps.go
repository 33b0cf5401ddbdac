package inside

// BetweenSteps calls f while Dragonboat's step worker is blocked from processing the replica. The
// worker later passes all queued proposals to Raft as one message. The proposals that f makes
// therefore share one fate: Raft appends, forwards or drops all of them. f must not wait for the
// replica.
func (r *Replica) BetweenSteps(f func()) {
	r.pending.mu.Lock()
	defer r.pending.mu.Unlock()
	f()
}
