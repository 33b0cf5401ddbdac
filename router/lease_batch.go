package router

import (
	"context"
	"sync"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// maxRenewals limits the keep-alives in one batch.
const maxRenewals = 4096

// renewals batches the keep-alives that this member forwards. Each shard has one batch in flight,
// and the next batch collects the keep-alives that arrive meanwhile. A batch is closed before it is
// sent, so its vote and its renewals follow the arrival of all its keep-alives.
//
// A batch is never retried. Each keep-alive that it has not served takes its own call.
type renewals struct {
	sc *shardClient

	mu sync.Mutex
	// next has an entry for each shard whose batches are being sent: the open batch, or nil.
	next map[uint64]*renewal
}

// renewal is one batch. answer and renewed are valid once done is closed.
type renewal struct {
	ids     []int64
	done    chan struct{}
	answer  *kvdpb.LeaseAnswer
	renewed map[int64]*kvdpb.LeaseInfo
}

// renew renews a lease as part of a batch. key is the key of the lease's record. It returns nil if
// the keep-alive needs its own call.
func (r *renewals) renew(ctx context.Context, key []byte, id int64) *kvdpb.LeaseAnswer {
	d := r.sc.routes.lookup(key)
	if d == nil || r.sc.cfg.Level() < version.Level11 {
		return nil
	}
	if owner, _, _ := r.sc.owner(d.Shard); owner.member == r.sc.cfg.Member {
		return nil
	}
	batch := r.join(d, id)
	if batch == nil {
		return nil
	}
	select {
	case <-batch.done:
	case <-ctx.Done():
		return nil
	case <-r.sc.ctx.Done():
		return nil
	}
	info := batch.renewed[id]
	if info == nil {
		return nil
	}
	return &kvdpb.LeaseAnswer{Revision: batch.answer.Revision, Fenced: batch.answer.Fenced, Leases: []*kvdpb.LeaseInfo{info}}
}

// join adds a lease to its shard's open batch. It returns nil if that batch is full.
func (r *renewals) join(d *kvdpb.Descriptor, id int64) *renewal {
	r.mu.Lock()
	defer r.mu.Unlock()
	batch, sending := r.next[d.Shard]
	if batch == nil {
		batch = &renewal{done: make(chan struct{}), renewed: map[int64]*kvdpb.LeaseInfo{}}
		r.next[d.Shard] = batch
	}
	if len(batch.ids) == maxRenewals {
		return nil
	}
	batch.ids = append(batch.ids, id)
	if !sending {
		r.sc.tasks.run(func(ctx context.Context) {
			for batch := r.take(d.Shard); batch != nil; batch = r.take(d.Shard) {
				r.send(ctx, d, batch)
			}
		})
	}
	return batch
}

// take closes and returns a shard's open batch. If there is none, the sender must exit.
func (r *renewals) take(shard uint64) *renewal {
	r.mu.Lock()
	defer r.mu.Unlock()
	batch := r.next[shard]
	r.next[shard] = nil
	if batch == nil {
		delete(r.next, shard)
	}
	return batch
}

func (r *renewals) send(ctx context.Context, d *kvdpb.Descriptor, batch *renewal) {
	defer close(batch.done)
	ctx, cancel := context.WithTimeout(ctx, r.sc.cfg.RequestTimeout)
	defer cancel()
	call := &kvdpb.LeaseCall{Step: &kvdpb.LeaseCall_Renew{Renew: &kvdpb.LeaseRenew{Ids: batch.ids}}}
	answer, err := r.sc.tryLease(ctx, d, 0, call)
	if err != nil {
		return
	}
	batch.answer = answer
	for _, info := range answer.Leases {
		batch.renewed[info.GetRecord().GetId()] = info
	}
}
