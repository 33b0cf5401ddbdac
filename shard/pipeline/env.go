package pipeline

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/pressure"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc/writers"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/ownership"
)

// Env holds a pipeline's dependencies.
type Env struct {
	Tenure
	// Ctx is canceled when the period of ownership ([Tenure]) ends.
	Ctx   context.Context
	Epoch uint64
	// Pipelines that share a GroupCommitter must also share the Sequencer.
	GroupCommitter *GroupCommitter
	Sequencer      ownership.Sequencer
	Horizon        *ownership.Horizon
	Limits         Limits
	// Stall, which may be nil, measures the time in which a full batch of writes is queued.
	Stall *pressure.Stall
	// ShortOfCPU, which may be nil, reports whether the CPUs limit the member's throughput.
	ShortOfCPU func() bool
	// Go runs a task on some other goroutine.
	Go  func(task func())
	Now func() time.Time
	Log *zap.Logger
}

// Tenure is the period of ownership of a shard (one epoch) that a pipeline belongs to.
type Tenure interface {
	Serves() bool
	Over() bool
	// End ends the period of ownership and stops the pipeline.
	End()
	// NotOwner returns the error for a write that had no effect because this replica is no longer
	// the owner.
	NotOwner() error
	// Propose appends a command to the log. An error means that it was not appended.
	Propose(cmd []byte) (Proposal, error)
	// Observe is called with the clock reading in each sequencer response. Resent is called for
	// each batch that is proposed again.
	Observe(ownership.Reading)
	Resent()
}

// Proposal is a proposed command whose outcome is pending.
type Proposal interface {
	// Done returns a channel that delivers exactly one signal when the proposal ends. Outcome
	// converts that signal to the proposal's result.
	Done() <-chan multiraft.Signal
	Outcome(multiraft.Signal) multiraft.Outcome
}

// Limits bound the admitted writes, the size of a batch, and the number of full batches in flight.
type Limits struct {
	Writes, WriteBytes      int
	BatchWrites, BatchBytes int
	Depth                   int
}

// Write is an evaluated write that is waiting to be logged.
type Write struct {
	Sender Sender
	// Ctx is the client's context. Auth is the auth version under which the write was authorized.
	Ctx    context.Context
	Auth   uint64
	Writer *writers.Writer
	// ConfirmedIn is the sequencer epoch in which the write was confirmed on arrival, or zero.
	ConfirmedIn uint64
	// Size is the number of bytes that the write counts against the admission limits
	// ([Pipeline.Admit]). Bytes is the write's encoded size in a raft command.
	Size, Bytes int
	// Txn is the transaction to log. The pipeline assigns its revision.
	//
	// A standby cluster sets Foreign instead of Txn. Foreign holds transactions copied from the
	// source cluster. They already have revisions, and are logged in a raft command of their own.
	Txn     command.Txn
	Foreign []command.Txn
	// Chain, if set, holds writes that depend on each other. They are logged instead of Txn, in one
	// raft command and with consecutive revisions. The first of those revisions is stored in
	// Txn.Revision. Of each write in Chain, only the fields Txn and Writer are used.
	Chain []*Write

	// passed counts the smaller writes that have overtaken this write in the queue.
	passed int
}

// Sender holds the latches of a write and receives its outcome.
type Sender interface {
	// Applied is called when the write is in the store, and must release its latches. Answer is
	// called afterward, on any goroutine. [Pipeline.Conclude] calls only Respond.
	Applied()
	Respond(Outcome)
	// Abandon is called if the write will never apply. The sender must call Discharge.
	Abandon(error)
	// Undecided is called if the write's outcome may stay unknown for a long time.
	Undecided()
}

// Outcome describes an applied write: the index of its raft entry, when the entry was proposed,
// when it began to apply, and when the response was sent.
type Outcome struct {
	Index                         uint64
	Proposed, Applying, Responded time.Time
}
