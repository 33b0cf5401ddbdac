package multiraft

import (
	"errors"
	"fmt"

	"github.com/lni/dragonboat/v4"

	"github.com/kvd-io/kvd/multiraft/logstore"
)

// Errors of a Host. If Propose itself returns an error, nothing was appended to any log. That
// guarantee does not apply to an error in the proposal's Outcome.
var (
	// ErrNotLeader means that the local replica is not the raft leader.
	ErrNotLeader = errors.New("multiraft: the local replica is not the raft leader")
	// ErrNotFound means that the shard has no running replica here.
	ErrNotFound = errors.New("multiraft: no such replica is running here")
	// ErrNotReady means that the replica cannot serve the request now: it is starting, or there is
	// no leader.
	ErrNotReady = errors.New("multiraft: the replica is not ready")
	// ErrBusy means that a queue is full, or that a request of the same kind is already in
	// progress.
	ErrBusy = errors.New("multiraft: too busy")
	// ErrTooLarge means that a command exceeds MaxCommand.
	ErrTooLarge = errors.New("multiraft: the command is too large")
	// ErrStopped means that the replica or the host was stopped. In an Outcome, it means that the
	// command may or may not be applied. State machines return it from Open, SaveSnapshot and
	// RecoverFromSnapshot if they abort because their stop channel is closed.
	ErrStopped = errors.New("multiraft: stopped")
	// ErrTimeout means that the request timed out. It may or may not take effect.
	ErrTimeout = errors.New("multiraft: timed out")
	// ErrRejected means that a membership change was based on an outdated membership, or that a
	// snapshot was requested although nothing has changed since the last one.
	ErrRejected = errors.New("multiraft: rejected")
	// ErrAborted means that the request was aborted while in progress. Its outcome is unknown.
	ErrAborted = errors.New("multiraft: aborted")
	// ErrExists means that this member already has a running or stopping replica of the shard.
	ErrExists = errors.New("multiraft: the shard has a replica here already")
	// ErrLogLost means that the raft log is missing in whole or in part, is older than the applied
	// state, or belongs to another member. ErrLogCorrupt means that it is corrupt. The member must
	// not use such a log, because it has lost votes and entries that it acknowledged.
	ErrLogLost    = logstore.ErrLost
	ErrLogCorrupt = logstore.ErrCorrupt
	// ErrFailed means that one state machine has failed, but the member can continue. State
	// machines return it from Apply, Sync, PrepareSnapshot, SaveSnapshot and RecoverFromSnapshot.
	// The replica must then be replaced. See StateMachine.
	ErrFailed = errors.New("multiraft: the replica is broken")
	// ErrGap means that entries are missing between the state machine's applied index and the start
	// of the log.
	ErrGap = errors.New("multiraft: there is a gap between the state machine and the start of the log")
	// ErrRemoved means that this replica ID was removed from the group. It can never be used again.
	ErrRemoved = errors.New("multiraft: the replica was removed")
)

// translate converts a Dragonboat error to one of this package's errors.
func translate(err error) error {
	if err == nil {
		return nil
	}
	for _, t := range [...]struct{ from, to error }{
		{dragonboat.ErrSystemBusy, ErrBusy},
		{dragonboat.ErrShardNotReady, ErrNotReady},
		{dragonboat.ErrShardNotInitialized, ErrNotReady},
		{dragonboat.ErrShardNotFound, ErrNotFound},
		{dragonboat.ErrPayloadTooBig, ErrTooLarge},
		{dragonboat.ErrShardClosed, ErrStopped},
		{dragonboat.ErrClosed, ErrStopped},
		{dragonboat.ErrTimeout, ErrTimeout},
		{dragonboat.ErrRejected, ErrRejected},
		{dragonboat.ErrAborted, ErrAborted},
		{dragonboat.ErrShardAlreadyExist, ErrExists},
		{dragonboat.ErrReplicaRemoved, ErrRemoved},
	} {
		if errors.Is(err, t.from) {
			return t.to
		}
	}
	return fmt.Errorf("multiraft: %w", err)
}
