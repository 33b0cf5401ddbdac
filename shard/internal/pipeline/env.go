package pipeline

import (
	"context"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc/writers"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/version"
)

// Env holds a pipeline's dependencies.
type Env struct {
	Tenure
	// Ctx ends with the tenure.
	Ctx   context.Context
	Epoch uint64
	// Pipelines that share a group commit share the sequencer.
	GroupCommitter *GroupCommitter
	Sequencer      ownership.Sequencer
	Limits         Limits
	// Stage turns cross-shard writes that have their revisions into one Prepare step for each of
	// their pipelines. The committer calls it while it holds the turns of these pipelines.
	Stage func(group []*CrossWrite) map[*Pipeline]Step
	// CanStage returns false if a commit group that includes this pipeline would stay undecided.
	CanStage func() bool
	// CrossShard counts the cross-shard transactions that enter the log, by either protocol.
	CrossShard *atomic.Int64
	// Go runs a task on some other goroutine.
	Go  func(task func())
	Now func() time.Time
	Log *zap.Logger
}

// Tenure is the ownership that a pipeline belongs to.
type Tenure interface {
	Serves() bool
	Over() bool
	// End ends the tenure and stops the pipeline.
	End()
	// NotOwner returns the error for a write that came too late and had no effect.
	NotOwner() error
	// Level returns the compatibility level of the shard's log.
	Level() version.Level
	// Propose appends a command to the log. An error means that it was not appended.
	Propose(cmd []byte) (Proposal, error)
	// Observe is called with each sequencer reading, and Resent for each batch that is proposed
	// again.
	Observe(ownership.Stamp)
	Resent()
}

// Proposal is a proposed command whose outcome is pending.
type Proposal interface {
	// Done delivers exactly one signal, which Outcome translates.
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
	// Size is the size that was passed to Admit. Bytes is the write's encoded size in a command.
	Size, Bytes int
	// Txn gets its revision from the pipeline. On a standby, Foreign replaces Txn with transactions
	// that already have the source's revisions. They get a command of their own.
	Txn     command.Txn
	Foreign []command.Txn
	// Chain, if set, has writes that depend on each other, which are logged instead of Txn. They go
	// into one command and get consecutive revisions, the first of which is stored in Txn. Only
	// their Txn and Writer are used.
	Chain []*Write

	// passed counts the smaller writes that went ahead of it in the queue.
	passed int
}

// Sender holds the latches of a write and receives its outcome.
type Sender interface {
	// Applied is called when the write is in the store, and must release its latches. Answer is
	// called afterward: on the apply goroutine if the write has a transaction record, and otherwise
	// on any goroutine.
	Applied()
	Answer(Outcome)
	// Abandon is called if the write will never apply. The sender must call Discharge.
	Abandon(error)
	// Unsettled is called if the write's outcome may stay unknown for a long time.
	Unsettled()
}

// Outcome reports which entry a write is in, and when that was proposed, began to apply, and was
// answered.
type Outcome struct {
	Index                        uint64
	Proposed, Applying, Answered time.Time
}
