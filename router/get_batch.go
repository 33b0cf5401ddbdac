package router

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/link"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/eval"
)

const (
	// batchFrom is how many messages with a shard's gets must be in flight before further gets form
	// a batch. The batch is sent at the next response, or after maxBatchDelay.
	batchFrom     = 8
	maxBatchDelay = 500 * time.Microsecond
	// While the owner is short of CPU, a batch waits for any message in flight, up to
	// maxReliefDelay. It would otherwise wait in the owner's queue.
	maxReliefDelay = 10 * time.Millisecond
	// maxBatchGets and maxBatchKeyBytes limit a batch's gets and the size of each key.
	maxBatchGets     = 128
	maxBatchKeyBytes = 1 << 10
	// batchPause is how many gets are forwarded after a write to the shard, and for each get that a
	// batch failed to serve. Few gets therefore pay for a failed confirmation.
	batchPause    = 256
	maxBatchPause = batchPause * maxBatchGets
)

// errForward tells a get that its batch has not served it.
var errForward = errors.New("the get must be forwarded to the owner")

// getBatcher lets a follower serve the concurrent gets of one shard, with one confirmation from the
// owner per batch. The package documentation has the rules.
type getBatcher struct {
	sc    *shardClient
	shard uint64

	mu struct {
		sync.Mutex
		// inFlight counts the forwarded gets and the confirmations that have no response yet.
		inFlight int
		// applied is the highest raft index that the owner has reported.
		applied uint64
		// pause is the number of gets to forward before the next batch.
		pause  int
		relief relief
		// open is the batch that still accepts gets, or nil.
		open *getBatch
	}
}

type getBatch struct {
	gets  []*shard.Request
	timer *time.Timer
	// relieves is set if even a single get must not go to the owner.
	relieves bool
}

// fitsBatch reports whether a request reads one short key at the current revision.
func fitsBatch(r *pb.RangeRequest) bool {
	return len(r.RangeEnd) == 0 && r.Revision <= 0 && len(r.Key) <= maxBatchKeyBytes
}

func (sc *shardClient) batcher(shard uint64) *getBatcher {
	b, ok := sc.batchers.Load(shard)
	if !ok {
		b, _ = sc.batchers.LoadOrStore(shard, &getBatcher{sc: sc, shard: shard})
	}
	return b.(*getBatcher)
}

// get makes one attempt at a get whose owner is another member.
func (b *getBatcher) get(ctx context.Context, f *flight, q *op, d *kvdpb.Descriptor, owner uint64) (result, error) {
	res, err := result{}, errForward
	switch follower, crowded := b.route(d, owner); {
	case follower == b.sc.cfg.Member:
		res, err = b.sc.tryLocal(ctx, f, q, relievingBatcher{b})
	case follower != 0:
		res, err = b.requestFollower(ctx, f, q, follower)
	case crowded && d.ReplicaOn(b.sc.cfg.Member) != nil:
		res, err = b.sc.tryLocal(ctx, f, q, b)
	}
	if !errors.Is(err, errForward) {
		return res, err
	}
	if now, _, _ := b.sc.owner(b.shard); now.member != owner && b.sc.routes.owner(b.shard).failed == owner {
		return result{}, link.ErrOwnerFailed // the failover has happened while the get waited for its batch
	}
	b.beginForward()
	res, err = b.sc.tryRemote(ctx, f, q, b.shard, owner)
	b.responded(res.Applied)
	return res, err
}

// route returns the follower that relieves the owner, if any. crowded reports whether enough gets
// are in flight to form a batch.
func (b *getBatcher) route(d *kvdpb.Descriptor, owner uint64) (follower uint64, crowded bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.pause > 0 {
		return 0, false
	}
	return b.followerLocked(d, owner), b.mu.inFlight >= batchFrom
}

// beginForward counts a get that goes to the owner.
func (b *getBatcher) beginForward() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.inFlight++
	b.mu.pause = max(b.mu.pause-1, 0)
}

// responded records the end of a message to the owner. applied is zero if it has failed.
func (b *getBatcher) responded(applied uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.inFlight--
	b.noteAppliedLocked(applied)
	b.sendLocked()
}

// noteAppliedLocked pauses the batches if the shard has been written.
func (b *getBatcher) noteAppliedLocked(applied uint64) {
	if applied > b.mu.applied {
		b.mu.applied, b.mu.pause = applied, max(b.mu.pause, batchPause)
	}
}

// Do implements executor.
func (b *getBatcher) Do(req *shard.Request) { b.add(req, false) }

// add adds a get to the open batch. relieves says whether the owner is short of CPU.
func (b *getBatcher) add(req *shard.Request, relieves bool) {
	window, delay := batchFrom, maxBatchDelay
	if relieves {
		window, delay = 1, maxReliefDelay
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.open != nil && b.mu.open.gets[0].Auth != req.Auth {
		b.sendLocked()
	}
	if b.mu.open == nil {
		batch := &getBatch{}
		batch.timer = time.AfterFunc(delay, func() {
			b.mu.Lock()
			defer b.mu.Unlock()
			if b.mu.open == batch {
				b.sendLocked()
			}
		})
		b.mu.open = batch
	}
	b.mu.open.gets = append(b.mu.open.gets, req)
	b.mu.open.relieves = b.mu.open.relieves || relieves
	if len(b.mu.open.gets) >= maxBatchGets || b.mu.inFlight < window {
		b.sendLocked()
	}
}

// sendLocked closes the open batch, if there is one, and starts to serve it.
func (b *getBatcher) sendLocked() {
	batch := b.mu.open
	if batch == nil {
		return
	}
	batch.timer.Stop()
	b.mu.open = nil
	b.mu.inFlight++
	b.sc.tasks.run(func(ctx context.Context) { b.serve(ctx, batch.gets, batch.relieves) })
}

// serve completes every get of a closed batch.
func (b *getBatcher) serve(ctx context.Context, gets []*shard.Request, relieves bool) {
	owner, rep, here := b.sc.owner(b.shard)
	if len(gets) == 1 && !relieves || !here || owner.member == 0 || owner.member == b.sc.cfg.Member {
		b.responded(0)
	} else {
		res, err := b.confirm(ctx, gets, owner.member)
		b.responded(res.Applied)
		if err == nil {
			gets = b.read(ctx, gets, rep, res.Result)
		}
		b.mu.Lock()
		b.mu.pause = min(b.mu.pause+batchPause*len(gets), maxBatchPause)
		b.mu.Unlock()
	}
	for _, get := range gets {
		get.Done(nil, errForward)
	}
}

// confirm asks the owner for the revision and the raft index that the gets must reflect.
func (b *getBatcher) confirm(ctx context.Context, gets []*shard.Request, owner uint64) (result, error) {
	ctx = context.WithValue(ctx, forwardedAuth{}, gets[0].Auth)
	if len(gets) > 2 && b.relieving(owner) {
		// The owner samples the first key for its load statistics.
		ops := []*pb.RequestOp{asRequestOp(gets[0].Range), asRequestOp(coveringRange(gets))}
		if res, err := b.requestConfirmation(ctx, owner, ops, uint8(len(gets))); status.Code(err) != codes.Aborted {
			return res, err
		}
		// A key in the range is being written, but it may be none of the batch's keys.
	}
	ops := make([]*pb.RequestOp, len(gets))
	for i, get := range gets {
		ops[i] = asRequestOp(get.Range)
	}
	return b.requestConfirmation(ctx, owner, ops, 0)
}

func (b *getBatcher) requestConfirmation(ctx context.Context, owner uint64, ops []*pb.RequestOp, gets uint8) (result, error) {
	txn := &pb.TxnRequest{Success: ops}
	f := b.sc.takeFlight()
	defer b.sc.putFlight(f)
	res, err := b.sc.tryRemote(ctx, f, &op{kind: link.OpTxn, txn: txn, confirm: true, gets: gets}, b.shard, owner)
	res.Body.Free()
	return res, err
}

func asRequestOp(r *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
}

// coveringRange returns the smallest range that contains the keys of all gets.
func coveringRange(gets []*shard.Request) *pb.RangeRequest {
	byKey := func(a, b *shard.Request) int { return bytes.Compare(a.Range.Key, b.Range.Key) }
	return &pb.RangeRequest{Key: slices.MinFunc(gets, byKey).Range.Key, RangeEnd: append(slices.Clip(slices.MaxFunc(gets, byKey).Range.Key), 0)}
}

// read serves confirmed gets from the local replica, and returns the gets that it could not serve.
func (b *getBatcher) read(ctx context.Context, gets []*shard.Request, rep Replica, confirmed link.Result) (rest []*shard.Request) {
	if b.sc.cfg.Quarantined(b.shard) {
		return gets
	}
	// With a canceled context, a lagging replica fails instead of waiting.
	noWait, cancel := context.WithCancel(ctx)
	cancel()
	view, err := rep.View(noWait, confirmed.Generation, confirmed.Applied, confirmed.Revision)
	if err != nil {
		return gets
	}
	defer view.Close()
	for i, get := range gets {
		m, err := eval.Range(ctx, view, get.Range, confirmed.Revision)
		// Large values take the usual path, which has the memory limits.
		if err != nil || len(m.Kvs) > 0 && len(m.Kvs[0].Value) > inlineReply {
			return gets[i:]
		}
		if invariants.Enabled {
			checkRangeAt(get.Range, m, confirmed.Revision)
		}
		m.Header.Revision = confirmed.Revision
		b.sc.followerGets.Add(1)
		get.Done(&shard.Reply{Range: m, Revision: confirmed.Revision, Applied: confirmed.Applied}, nil)
	}
	return nil
}
