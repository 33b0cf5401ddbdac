package router

import (
	"context"
	"errors"
	"slices"
	"sort"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/link"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/crossshard"
	"github.com/kvd-io/kvd/shard/eval"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// latchedTxn is one attempt of a transaction that takes its own latches and is evaluated alone. It
// serves transactions that a commit group cannot evaluate, such as those that read many keys.
// Package shard/txn describes the shards' side.
//
// # Steps
//
//  1. Latch the spans shard by shard, in key order, so that transactions cannot deadlock. The
//     responses include the keys that evaluation is certain to read.
//  2. Evaluate the transaction locally. Release the shards needed only by the branch not taken.
//  3. If there are no effects, the transaction is a read. Get the current revision while holding
//     the latches, and have each owner confirm that no other owner had served its shard by then.
//  4. Otherwise, submit the effects to a coordinator, which commits them in a group (txn_group.go).
//
// Before step 4, a failed attempt has no effect, and the next one starts with a new ID. After that,
// the transaction is retried only on proof that the attempt will never commit.
type latchedTxn struct {
	x   *transactions
	req *pb.TxnRequest
	run evaluator
	id  []byte
	// attempt counts the earlier attempts.
	attempt int
	parts   []*shardPart
	// stopTouch stops the keepalives for the latches.
	stopTouch func()
	// mu guards the fields that [latchedTxn.touch] reads while it sends keepalives for the
	// latches. These are the slice "parts", and the field "latched" of its elements.
	mu sync.Mutex
}

// shardPart is the portion of a cross-shard transaction that falls within one shard: its keys,
// latch state and writes.
type shardPart struct {
	// spans are the keys that the transaction may touch in this shard. extent is a single span that
	// covers them all.
	extent keyspace.Span
	spans  []*kvdpb.KeySpan
	// These fields list the keys that the shard's owner returns when it grants the latches, which
	// saves separate reads. The owner returns the keys in "reads" with their values, and the keys
	// in "heads" with only their metadata.
	reads, heads [][]byte
	values       map[string]*kvdpb.PartValue
	headOnly     map[string]bool
	// leases lists the client leases to which the transaction may attach keys in this shard.
	// attachable is the subset of these leases that exist.
	leases, attachable []int64

	epoch uint64
	// requested is set once the latches have been requested. latched is set once the owner has
	// granted them, and epoch then holds that owner's epoch.
	requested, latched bool
	// used is set if evaluating the transaction read from this shard or produced writes to it.
	used    bool
	effects []*kvdpb.KeyEffect
}

// errAgain wraps the reason why an attempt was abandoned without effect. Retrying is safe.
type errAgain struct{ cause error }

func (e *errAgain) Error() string { return "attempt was given up: " + e.cause.Error() }
func (e *errAgain) Unwrap() error { return e.cause }

// again wraps err in errAgain if the transaction can be retried after it. err must come from a step
// before the commit.
func again(err error) error {
	var aborted *errAgain
	switch {
	case err == nil || errors.As(err, &aborted):
		return err
	case errors.Is(err, errSplit), errors.Is(err, shard.ErrLatchLost), judge(err) != final:
		return &errAgain{err}
	}
	return err
}

const (
	// touchEvery is how often a transaction sends keepalives for its latches.
	touchEvery = 700 * time.Millisecond
	// releaseTimeout is the timeout for a request that releases latches. After that time, the
	// latches expire anyway.
	releaseTimeout = 3 * time.Second
)

// try makes one attempt to execute the transaction: it latches the keys, evaluates the transaction
// and commits any writes.
func (a *latchedTxn) try(ctx context.Context) (Response, error) {
	if err := a.plan(); err != nil {
		return Response{}, again(err)
	}
	ctx, cancel := context.WithTimeout(ctx, a.x.shardClient.cfg.RequestTimeout)
	defer cancel()
	if err := a.awaitOwners(ctx); err != nil {
		return Response{}, again(err)
	}
	a.keep()
	defer a.stopTouch()
	if err := a.latch(ctx); err != nil {
		a.abandon()
		return Response{}, again(err)
	}
	res, err := a.evaluate(ctx)
	if err != nil {
		a.abandon()
		return Response{}, again(err)
	}
	if len(res.Effects) == 0 {
		rev, err := a.confirm(ctx)
		if err != nil {
			a.abandon()
			return Response{}, again(err)
		}
		res.Finish(rev)
		return Response{Message: res.Txn, Revision: rev}, nil
	}
	// Ignore the client's cancellation from here on, so that the latches are not released while the
	// coordinator needs them.
	finish, cancel := context.WithTimeout(context.WithoutCancel(ctx), a.x.shardClient.cfg.RequestTimeout)
	defer cancel()
	rev, err := a.submit(finish)
	if err != nil {
		return Response{}, err
	}
	res.Finish(rev)
	return Response{Message: res.Txn, Revision: rev}, nil
}

// plan divides the key spans that the transaction may touch at shard boundaries, and builds one
// shardPart per shard.
func (a *latchedTxn) plan() error {
	byShard := map[uint64]*shardPart{}
	for _, t := range eval.Spans(a.req) {
		if t.Span.Empty() {
			continue
		}
		pieces, ok := a.x.shardClient.routes.split(t.Span)
		if !ok {
			return errNoRoute
		}
		for _, piece := range pieces {
			p := byShard[piece.desc.Shard]
			if p == nil {
				p = &shardPart{values: map[string]*kvdpb.PartValue{}, headOnly: map[string]bool{}}
				byShard[piece.desc.Shard] = p
				a.insert(p, piece.span)
			}
			p.spans = append(p.spans, &kvdpb.KeySpan{Start: piece.span.Start, End: piece.span.End, Write: t.Write})
			p.cover(piece.span)
		}
	}
	if len(a.parts) == 0 {
		return errNoRoute
	}
	a.wants(a.req)
	return nil
}

// insert adds p, the transaction's state for one shard, to a.parts, and keeps that list in key
// order. span determines the position. It may be any of the transaction's spans in that shard,
// because shards do not overlap.
func (a *latchedTxn) insert(p *shardPart, span keyspace.Span) {
	p.extent = span
	at := len(a.parts)
	for at > 0 && string(a.parts[at-1].extent.Start) > string(span.Start) {
		at--
	}
	a.parts = slices.Insert(a.parts, at, p)
}

func (p *shardPart) cover(span keyspace.Span) {
	if string(span.Start) < string(p.extent.Start) {
		p.extent.Start = span.Start
	}
	if string(span.End) > string(p.extent.End) {
		p.extent.End = span.End
	}
}

// request returns a new request for one step of this transaction, such as latch or scan, in the
// shard that p describes. The caller must set the field Step.
func (a *latchedTxn) request(p *shardPart) *kvdpb.PartRequest {
	return &kvdpb.PartRequest{Txn: a.id, Epoch: p.epoch}
}

// latch acquires the transaction's latches in all its shards, one shard at a time and in key order.
func (a *latchedTxn) latch(ctx context.Context) error {
	for _, p := range a.parts {
		m := a.request(p)
		m.Step = &kvdpb.PartRequest_Latch{Latch: &kvdpb.PartLatch{Spans: p.spans, Reads: p.reads, Heads: p.heads, Leases: p.leases}}
		p.requested = true
		reply, err := a.x.sendStep(ctx, p.extent, m, true)
		if err != nil {
			return err
		}
		if len(reply.GetValues()) != len(p.reads)+len(p.heads) {
			return link.ErrFrame
		}
		for i, v := range reply.GetValues() {
			if i < len(p.reads) {
				p.values[string(p.reads[i])] = v
				if v.GetOmitted() {
					p.headOnly[string(p.reads[i])] = true
				}
				continue
			}
			key := string(p.heads[i-len(p.reads)])
			if p.values[key] == nil {
				p.values[key], p.headOnly[key] = v, true
			}
		}
		p.attachable = reply.GetLeases()
		a.mu.Lock()
		p.epoch, p.latched = reply.GetEpoch(), true
		a.mu.Unlock()
	}
	return nil
}

// keep starts sending keepalives for the transaction's latches in the background, until a.stopTouch
// is called.
func (a *latchedTxn) keep() {
	ctx, cancel := context.WithCancel(a.x.tasks.ctx)
	timer := time.AfterFunc(touchEvery, func() { a.touch(ctx) })
	a.stopTouch = func() {
		timer.Stop()
		cancel()
	}
}

func (a *latchedTxn) touch(ctx context.Context) {
	for ctx.Err() == nil {
		a.mu.Lock()
		var latched []*shardPart
		for _, p := range a.parts {
			if p.latched {
				latched = append(latched, p)
			}
		}
		a.mu.Unlock()
		for _, p := range latched {
			m := a.request(p)
			m.Step = &kvdpb.PartRequest_Touch{Touch: &kvdpb.PartTouch{}}
			// Ignore the error. If the latches were lost, the next step that needs them reports
			// that.
			_, _ = a.x.sendStep(ctx, p.extent, m, true)
		}
		timeutil.Sleep(ctx, touchEvery)
	}
}

// evaluate evaluates the transaction on the latched keys, and assigns each resulting write to the
// shardPart of its key.
func (a *latchedTxn) evaluate(ctx context.Context) (*eval.Result, error) {
	res, err := a.run(ctx, &latchedReader{a: a})
	if err != nil {
		return nil, err
	}
	sub := int64(0)
	for i := range res.Effects {
		e := &res.Effects[i]
		p := a.partOf(e.Key)
		if p == nil {
			return nil, errNoRoute
		}
		p.used = true
		p.effects = append(p.effects, shardstate.KeyEffect(e, sub))
		sub += e.Changes()
	}
	a.narrow()
	return res, nil
}

// partOf returns the shardPart whose key range covers key, or nil.
func (a *latchedTxn) partOf(key []byte) *shardPart {
	i := sort.Search(len(a.parts), func(i int) bool { return string(key) < string(a.parts[i].extent.End) })
	if i == len(a.parts) || !a.parts[i].extent.Contains(key) {
		return nil
	}
	return a.parts[i]
}

// narrow releases the latches in the shards that the evaluation neither read nor wrote, and removes
// those shards from a.parts.
func (a *latchedTxn) narrow() {
	a.mu.Lock()
	var used, unused []*shardPart
	for _, p := range a.parts {
		if p.used {
			used = append(used, p)
		} else {
			unused = append(unused, p)
		}
	}
	if len(used) > 0 {
		a.parts = used
	} else {
		// The transaction neither read nor wrote any key. Its response still needs a revision that
		// a shard owner has confirmed (see latchedTxn.confirm), so keep the latches in one shard.
		a.parts, unused = unused[:1], unused[1:]
	}
	a.mu.Unlock()
	a.release(unused)
}

// release releases the transaction's latches in the given shards, in the background. It includes
// latches whose request got no response, because they may have been granted and could block a whole
// shard until they expire.
func (a *latchedTxn) release(parts []*shardPart) {
	for _, p := range parts {
		if !p.requested {
			continue
		}
		m := a.request(p)
		m.Step = &kvdpb.PartRequest_Release{Release: &kvdpb.PartRelease{}}
		a.x.tasks.run(func(ctx context.Context) {
			ctx, cancel := context.WithTimeout(ctx, releaseTimeout)
			defer cancel()
			// If this fails, the latches expire for lack of keepalives.
			_, _ = a.x.sendStep(ctx, p.extent, m, false)
		})
	}
}

// abandon gives up an attempt. It stops the keepalives and releases all latches.
func (a *latchedTxn) abandon() {
	a.stopTouch()
	a.release(a.parts)
}

// confirm finishes a cross-shard transaction that writes nothing, and returns its revision. It
// first gets the current revision while the latches are held. Each shard's owner then confirms that
// it had not been replaced when that revision was obtained, and releases the latches.
func (a *latchedTxn) confirm(ctx context.Context) (int64, error) {
	g, err := a.x.shardClient.current(ctx)
	if err != nil {
		return 0, err
	}
	group, ctx := errgroup.WithContext(ctx)
	for _, p := range a.parts {
		m := a.request(p)
		m.Step = &kvdpb.PartRequest_Confirm{Confirm: &kvdpb.PartConfirm{
			Revision: g.First, SeqEpoch: g.Reading.SeqEpoch, Reading: int64(g.Reading.Reading),
		}}
		group.Go(func() error {
			_, err := a.x.sendStep(ctx, p.extent, m, true)
			return err
		})
	}
	return g.First, group.Wait()
}

// maxBackoff limits the pause between the attempts of a cross-shard transaction that an owner keeps
// rejecting.
const maxBackoff = 200 * time.Millisecond

// backOff delays the retry of a transaction that is rejected repeatedly, for example by a shard
// that lacks quorum or is blocked. The normal wait between retries (shardClient.pause) would be too
// short, because it ends as soon as any request to the shard succeeds. That includes the
// transaction's own request to release its latches.
func backOff(ctx context.Context, attempt int, cause error) {
	if attempt > 0 && errors.Is(cause, shard.ErrLatchLost) {
		timeutil.Sleep(ctx, timeutil.BackoffDelay(minProbeDelay, maxBackoff, attempt))
	}
}

// awaitOwners runs before the transaction takes any latch. It finds the transaction's shards that
// seem to lack quorum, and waits until each has a serving owner. Otherwise the transaction would
// wait for such a shard while its latches block healthy shards. The latch of a range delete can
// block a whole shard.
//
// A shard seems to lack quorum if this member is not connected to a majority of the shard's voters.
// That is only a hint, because this member itself may be partitioned. So awaitOwners asks the
// owner.
func (a *latchedTxn) awaitOwners(ctx context.Context) error {
	sc := a.x.shardClient
	// Skip the first shard. It is latched first, so the transaction holds no latch while it waits
	// for that shard.
	for _, p := range a.parts[1:] {
		if crossshard.HasQuorum(sc.cfg.Placement.Map().Lookup(p.extent.Start), sc.connected) {
			continue
		}
		// Test whether the owner is serving by sending it a keepalive for the transaction's
		// latches. The transaction holds no latches yet, so ErrLatchLost is the expected response
		// of a serving owner.
		m := a.request(p)
		m.Step = &kvdpb.PartRequest_Touch{Touch: &kvdpb.PartTouch{}}
		if _, err := a.x.sendStep(ctx, p.extent, m, false); err != nil && !errors.Is(err, shard.ErrLatchLost) {
			return err
		}
	}
	return nil
}

// connected reports whether requests can be sent to a member, which may be this one.
func (sc *shardClient) connected(member uint64) bool {
	return member == sc.cfg.Member || sc.cfg.Connected(member)
}
