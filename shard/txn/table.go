package txn

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/latch"
)

// Table tracks the cross-shard transactions in which a shard takes part, for one epoch.
type Table struct {
	env Env
	// unapplied is set while the commit of a group is queued or in flight.
	unapplied atomic.Pointer[StagedWrites]
	// began is when this period of ownership began. blocking counts the transactions whose outcome
	// other shards have failed to report for a long time (part.awaited).
	began    time.Time
	blocking atomic.Int32

	mu struct {
		sync.Mutex
		closed bool
		// dismissed is set once the owner stops granting latches to transaction coordinators,
		// because it is handing the shard over.
		dismissed bool
		byID      map[string]*part
		// groups has the commit group whose turn it is, and those that wait for theirs.
		groups []*part
		// learned is the highest commit revision of any cross-shard transaction that this owner has
		// seen so far.
		learned int64
		// records holds the outcomes of the transactions that other shards may still ask for,
		// until a Forget step removes them.
		records map[string]*settling
		// recovering is set while the recover goroutine is running.
		recovering bool
	}
}

// maxTxnID is the maximum length of a transaction ID, in bytes.
const maxTxnID = 64

// New loads the prepared transactions and the transaction records from the replicated state, and
// latches the prepared keys again. It runs on the apply goroutine, before the new owner starts.
func New(env Env, span keyspace.Span) *Table {
	x, state := &Table{env: env, began: time.Now()}, env.Applied
	x.mu.byID = make(map[string]*part)
	x.mu.records = make(map[string]*settling)
	for id, r := range state.Records {
		if span.Contains(r.GetAnchor()) {
			x.mu.records[id] = &settling{record: r}
		}
	}
	for id, prepared := range state.Prepared {
		p := newPart(x, id)
		p.phase, p.prepared = partPrepared, prepared
		p.setSpans(prepared.GetSpans(), prepared.GetLeases())
		if prepared.Staged != nil {
			p.setSpans(p.stagedKeys(), prepared.GetLeases())
		}
		// This cannot block: the latches of the prepared transactions did not conflict under the
		// previous owner, and no other request holds a latch yet.
		if x.env.Latches.Acquire(&p.guard, p.latches, p) != latch.Granted {
			x.env.Log.DPanic("latches of prepared transactions conflict")
		}
		x.env.Pipeline.Hold(&p.hold)
		x.mu.byID[id] = p
	}
	return x
}

// Do serves a step of a cross-shard transaction. It does not block.
func (x *Table) Do(req *Request) {
	if n := len(req.Part.GetTxn()); n == 0 || n > maxTxnID {
		req.Done(nil, rpctypes.ErrGRPCInvalidClientAPIVersion)
		return
	}
	switch s := req.Part.GetStep().(type) {
	case *kvdpb.PartRequest_Acquire:
		x.doAcquire(req, s.Acquire)
	case *kvdpb.PartRequest_Extend:
		x.doExtend(req, s.Extend.GetTxns())
	case *kvdpb.PartRequest_Stage:
		x.doStage(req, s.Stage)
	case *kvdpb.PartRequest_Probe:
		x.doProbe(req, s.Probe)
	case *kvdpb.PartRequest_Latch:
		x.doLatch(req, s.Latch)
	case *kvdpb.PartRequest_Decide:
		x.doDecide(req, s.Decide)
	case *kvdpb.PartRequest_Inquire:
		x.doInquire(req, s.Inquire)
	case *kvdpb.PartRequest_Forget:
		x.forget(string(req.Part.GetTxn()), s.Forget.GetLazy())
		x.reply(req, &kvdpb.PartReply{})
	case *kvdpb.PartRequest_Scan:
		x.doScan(req, s.Scan)
	case *kvdpb.PartRequest_Confirm:
		x.doConfirm(req, s.Confirm)
	case *kvdpb.PartRequest_Touch:
		x.doTouch(req)
	case *kvdpb.PartRequest_Release:
		x.doRelease(req)
	default:
		req.Done(nil, rpctypes.ErrGRPCInvalidClientAPIVersion)
	}
}

func (x *Table) reply(req *Request, m *kvdpb.PartReply) {
	m.Epoch, m.SequencerEpoch = x.env.Epoch, x.env.Horizon.Epoch()
	req.Done(m, nil)
}

func (x *Table) remove(p *part) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.removeLocked(p)
}

func (x *Table) removeLocked(p *part) {
	if x.mu.byID[p.id] == p {
		delete(x.mu.byID, p.id)
	}
	x.setAwaitedLocked(p, nil)
	p.stopWaiting()
}

// Close is called when this replica's ownership has ended. It stops the transactions' timers, and
// fails the requests that wait for a decision to be logged. The write pipeline itself fails the
// steps that are queued in it.
func (x *Table) Close() {
	x.mu.Lock()
	x.mu.closed = true
	var told []*Request
	for _, p := range x.mu.byID {
		p.stopWaiting()
		told = append(told, p.waiting...)
		p.waiting = nil
	}
	for ; len(x.mu.groups) > 1; x.mu.groups = x.mu.groups[:len(x.mu.groups)-1] {
		told = append(told, x.mu.groups[len(x.mu.groups)-1].req)
	}
	x.mu.Unlock()
	for _, req := range told {
		req.Done(nil, x.env.NotOwner())
	}
}

// settleInterval is the interval at which Settled checks the table.
const settleInterval = 2 * time.Millisecond

// Settled waits until the shard has no cross-shard transactions. The caller has latched the whole
// shard, so no new one can start.
func (x *Table) Settled(ctx context.Context) error {
	for {
		x.mu.Lock()
		left := len(x.mu.records)
		for _, p := range x.mu.byID {
			if p.phase >= partPreparing {
				left++
			}
		}
		x.mu.Unlock()
		if left == 0 {
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("%d transactions are not settled: %w", left, ctx.Err())
		}
		// Wake the pipeline, because queuing the removal of a transaction record (Forget) does not
		// wake it.
		x.env.Pipeline.Kick()
		timeutil.Sleep(ctx, settleInterval)
	}
}
