package inside

import (
	"errors"
	"reflect"
	"sync"
)

// pendingReads gives access to the reads that a leader has not yet confirmed with a quorum.
type pendingReads struct {
	// mu is Dragonboat's lock for the replica's Raft state, which the field raft refers to.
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

// fieldsLocked returns Raft's private fields for the voters and the pending reads. It looks them up
// on every call, because Raft replaces them in every term.
func (p *pendingReads) fieldsLocked() (voters, byID, queue reflect.Value, _ error) {
	voters, noVoters := field(p.raft, "remotes")
	byID, noMap := field(p.raft, "readIndex", "pending")
	queue, noQueue := field(p.raft, "readIndex", "queue")
	return voters, byID, queue, errors.Join(noVoters, noMap, noQueue)
}

// DropSoleVoterReads discards the unconfirmed ReadIndex requests if the replica's group has a
// single voter. Do not call it on Dragonboat's event goroutine, because Dragonboat publishes events
// while it holds the lock that this method takes.
func (r *Replica) DropSoleVoterReads() {
	r.pending.mu.Lock()
	defer r.pending.mu.Unlock()
	if voters, byID, queue, err := r.pending.fieldsLocked(); err == nil && voters.Len() == 1 {
		byID.Clear()
		queue.SetZero()
	}
}
