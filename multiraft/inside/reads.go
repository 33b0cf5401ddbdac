package inside

import (
	"errors"
	"reflect"
	"sync"
)

// pendingReads gives access to the reads that a leader has not yet confirmed with a quorum.
type pendingReads struct {
	// mu guards raft.
	mu   *sync.Mutex
	raft reflect.Value
}

func (p *pendingReads) find(node reflect.Value) error {
	mu, noMutex := field(node, "raftMu")
	raft, noRaft := field(node, "p", "raft")
	if err := errors.Join(noMutex, noRaft); err != nil {
		return err
	}
	p.mu, p.raft = mu.Addr().Interface().(*sync.Mutex), raft
	p.mu.Lock()
	defer p.mu.Unlock()
	_, _, _, err := p.fieldsLocked()
	return err
}

// fieldsLocked looks the fields up each time, because raft replaces them in every term.
func (p *pendingReads) fieldsLocked() (voters, byID, queue reflect.Value, _ error) {
	voters, noVoters := field(p.raft, "remotes")
	byID, noMap := field(p.raft, "readIndex", "pending")
	queue, noQueue := field(p.raft, "readIndex", "queue")
	return voters, byID, queue, errors.Join(noVoters, noMap, noQueue)
}

// DropSoleVoterReads discards the unconfirmed reads if the replica's group has a single voter.
// Dragonboat's event goroutine must not call it: events are published under the same lock.
func (r *Replica) DropSoleVoterReads() {
	r.pending.mu.Lock()
	defer r.pending.mu.Unlock()
	if voters, byID, queue, err := r.pending.fieldsLocked(); err == nil && voters.Len() == 1 {
		byID.Clear()
		queue.SetZero()
	}
}
