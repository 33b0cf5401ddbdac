package coordinator

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/mvcc/writers"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// Cluster gives a coordinator access to the shards' owners. Its routes may be outdated.
type Cluster interface {
	// Lookup returns the shard that contains an encoded key, or nil.
	Lookup(key []byte) *kvdpb.Descriptor
	// Owner returns the member that owns a shard, or 0.
	Owner(shard uint64) uint64
	// Send sends a step once, without blocking. It calls done exactly once. For another member,
	// that is at the latest when ctx ends. done must not block.
	Send(ctx context.Context, member, shard uint64, m *kvdpb.PartRequest, done func(*kvdpb.PartReply, error))
	// Call sends a step to the owner of a key, and repeats it until an owner responds.
	Call(ctx context.Context, key []byte, m *kvdpb.PartRequest) (*kvdpb.PartReply, error)
	// Delivery classifies an error of Send.
	Delivery(err error) Delivery
	// MayUseRemote reports whether this coordinator may use owners on other members.
	MayUseRemote() bool
}

// Delivery says what is known about a step that has failed.
type Delivery int

const (
	// Unknown means that the step may have been executed, or may still be.
	Unknown Delivery = iota
	// NotSent means that the step has not left this member.
	NotSent
	// Refused means that the receiver has not executed the step, and never will.
	Refused
	// Failed means an error for the client, such as a limit or corrupt data.
	Failed
)

// Config configures a Coordinator.
type Config struct {
	// Ctx ends when the member stops.
	Ctx       context.Context
	Member    uint64
	Cluster   Cluster
	Sequencer ownership.Sequencer
	// Timeout limits a transaction's time in the queue, and each step of its group.
	Timeout time.Duration
	// Election is Raft's election timeout, which scales the other timeouts.
	Election time.Duration
}

// Of all errors of a transaction, only ErrUnknown means that it may have been written.
var (
	// ErrRetry means that the transaction should be routed and submitted again.
	ErrRetry = errors.New("the transaction's shards cannot commit it here now")
	// ErrLarge means that the caller must evaluate the transaction, and use SubmitEvaluated.
	ErrLarge = errors.New("the transaction cannot be evaluated in a group")
	// ErrUnknown means that the transaction may have committed, or may still commit.
	ErrUnknown = errors.New("a shard of the transaction did not confirm its part")
)

// Request describes the client of a transaction.
type Request struct {
	// Ctx can cancel the transaction until it is evaluated.
	Ctx context.Context
	// Auth is the auth version under which the transaction was authorized.
	Auth   uint64
	Writer writers.Writer
	// ConfirmedIn is the sequencer epoch in which the transaction was confirmed on arrival, or
	// zero.
	ConfirmedIn uint64
	// Done is called exactly once, and must not block. The response is nil after SubmitEvaluated.
	Done func(response *pb.TxnResponse, revision int64, err error)
}

// Evaluated holds the effects of a transaction in one shard, with their sub-revisions. Span covers
// all keys that the transaction has latched there.
type Evaluated struct {
	Span    keyspace.Span
	Effects []mvcc.Effect
	Subs    []int64
}

// Coordinator commits cross-shard transactions. It is safe for concurrent use, and has no goroutine
// or timer while it is idle.
type Coordinator struct {
	cfg Config
	// A session's ID is idPrefix followed by a counter, which both start at random values.
	// Consecutive IDs keep a store's records together, which makes writing them cheaper.
	idPrefix [8]byte
	lastID   atomic.Uint64
	pending  pendingKeys
	// commitTime is the duration of the last successful commit.
	commitTime atomic.Int64

	mu struct {
		sync.Mutex
		// admitted and admittedBytes count the transactions that have no response yet.
		admitted, admittedBytes int
		arrivals                uint64
		// queue holds the transactions that wait for a group, in arrival order.
		queue []*txn
		// blocked holds the transactions that wait for a latchSet. latching is set while one
		// exists.
		blocked  []*txn
		latching bool
		// busy has the shards that a group or a probe is using. The value is the time from which
		// the shard counts as stalled.
		busy map[uint64]time.Time
		// usual is a decaying maximum of the number of transactions per group.
		usual int
		// dispatching is set while a call of dispatch is pending, and ticking while one of tick is.
		dispatching, ticking bool
	}
}

// New returns a coordinator.
func New(cfg Config) *Coordinator {
	var random [16]byte
	// crypto/rand.Read never fails.
	_, _ = rand.Read(random[:])
	c := &Coordinator{cfg: cfg, idPrefix: [8]byte(random[:8])}
	c.lastID.Store(binary.BigEndian.Uint64(random[8:]))
	c.mu.busy, c.pending.counts = map[uint64]time.Time{}, map[uint64]int{}
	return c
}

// Submit evaluates and commits a transaction that may write. It does not block, and retains req.
func (c *Coordinator) Submit(r Request, req *pb.TxnRequest) { c.admit(&txn{Request: r, req: req}) }

// SubmitEvaluated commits a transaction that holds its latches under the given ID. parts must be in
// key order. After an error, the caller must release the latches.
func (c *Coordinator) SubmitEvaluated(r Request, id []byte, parts []Evaluated) {
	c.admit(&txn{Request: r, latchedBy: id, evaluated: parts})
}

// Drain waits until all transactions have their responses. A member that stops earlier may leave a
// gap in the revisions.
func (c *Coordinator) Drain(ctx context.Context) error {
	for {
		c.mu.Lock()
		idle := c.mu.admitted == 0
		c.mu.Unlock()
		if idle {
			return nil
		}
		if !timeutil.Sleep(ctx, minRetryDelay) {
			return ctx.Err()
		}
	}
}

// stallTimeout is the time after which a shard that has not responded must no longer delay others.
// Ordinary commits take much less than an election timeout.
func (c *Coordinator) stallTimeout() time.Duration {
	return timeutil.ScaleTimeout(time.Second, c.cfg.Election)
}
