package inside

// BetweenSteps calls f while the replica cannot take a step. Each step passes all queued proposals
// to Raft as one message, so Raft appends, forwards or drops the proposals of f together. f must
// not wait for the replica.
func (r *Replica) BetweenSteps(f func()) {
	r.pending.mu.Lock()
	defer r.pending.mu.Unlock()
	f()
}
