package router

import (
	"cmp"
	"context"
	"errors"
	"sync"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// maxRenewals limits the keep-alives in one batch.
const maxRenewals = 4096

// errNotBatched tells a keep-alive that it needs its own call.
var errNotBatched = errors.New("no batch has served the keep-alive")

// renewals batches the keep-alives that this member forwards. Each route has one batch in flight,
// and the next batch collects the keep-alives that arrive meanwhile. A batch is closed before it is
// sent, so its vote and its renewals follow the arrival of all its keep-alives.
//
// A batch is never retried. If it fails, each of its keep-alives is retried separately.
type renewals struct {
	sc *shardClient

	mu sync.Mutex
	// next has an entry for each route whose batches are being sent: the open batch, or nil.
	next map[renewalRoute]*renewal
}

// renewalRoute includes the owner, so that no keep-alive waits for a call to an earlier owner.
type renewalRoute struct{ shard, owner uint64 }

// renewal is one batch.
type renewal struct {
	shard *kvdpb.Descriptor
	ids   []int64
	// done is closed once the fields below are set.
	done    chan struct{}
	err     error
	answer  *kvdpb.LeaseAnswer
	renewed map[int64]*kvdpb.LeaseInfo
}

// renew makes the first attempt at a keep-alive, as part of a batch.
func (r *renewals) renew(ctx context.Context, d *kvdpb.Descriptor, id int64) (*kvdpb.LeaseAnswer, error) {
	owner, _, _ := r.sc.owner(d.Shard)
	if owner.member == 0 || owner.member == r.sc.cfg.Member || r.sc.cfg.Level() < version.Level11 {
		return nil, errNotBatched
	}
	batch := r.join(renewalRoute{d.Shard, owner.member}, d, id)
	if batch == nil {
		return nil, errNotBatched
	}
	select {
	case <-batch.done:
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-r.sc.ctx.Done():
	}
	if r.sc.ctx.Err() != nil {
		return nil, errClosed
	}
	info := batch.renewed[id]
	if info == nil {
		return nil, cmp.Or(batch.err, errNotBatched)
	}
	return &kvdpb.LeaseAnswer{Revision: batch.answer.Revision, Fenced: batch.answer.Fenced, Leases: []*kvdpb.LeaseInfo{info}}, nil
}

// join adds a lease to its route's open batch. It returns nil if that batch is full.
func (r *renewals) join(route renewalRoute, d *kvdpb.Descriptor, id int64) *renewal {
	r.mu.Lock()
	defer r.mu.Unlock()
	batch, sending := r.next[route]
	if batch == nil {
		batch = &renewal{shard: d, done: make(chan struct{}), renewed: map[int64]*kvdpb.LeaseInfo{}}
		r.next[route] = batch
	}
	if len(batch.ids) == maxRenewals {
		return nil
	}
	batch.ids = append(batch.ids, id)
	if !sending {
		r.sc.tasks.run(func(ctx context.Context) {
			for batch := r.take(route); batch != nil; batch = r.take(route) {
				r.send(ctx, batch)
			}
		})
	}
	return batch
}

// take closes and returns a route's open batch. If there is none, the sender must exit.
func (r *renewals) take(route renewalRoute) *renewal {
	r.mu.Lock()
	defer r.mu.Unlock()
	batch := r.next[route]
	r.next[route] = nil
	if batch == nil {
		delete(r.next, route)
	}
	return batch
}

func (r *renewals) send(ctx context.Context, batch *renewal) {
	defer close(batch.done)
	ctx, cancel := context.WithTimeout(ctx, r.sc.cfg.RequestTimeout)
	defer cancel()
	call := &kvdpb.LeaseCall{Step: &kvdpb.LeaseCall_Renew{Renew: &kvdpb.LeaseRenew{Ids: batch.ids}}}
	batch.answer, batch.err = r.sc.tryLease(ctx, batch.shard, 0, call)
	if batch.err != nil {
		return
	}
	for _, info := range batch.answer.Leases {
		batch.renewed[info.GetRecord().GetId()] = info
	}
}
