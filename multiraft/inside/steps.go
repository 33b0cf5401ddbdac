package inside

// BetweenSteps calls f while Dragonboat's step worker cannot process the replica. Each step passes
// all queued proposals to Raft as one message, so Raft appends, forwards or drops all proposals
// that f makes together. f must not wait for the replica.
func (r *Replica) BetweenSteps(f func()) {
	r.pending.mu.Lock()
	defer r.pending.mu.Unlock()
	f()
}
