package coordinator

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	minRetryDelay = time.Millisecond
	maxRetryDelay = 100 * time.Millisecond
)

// awaitShard frees a shard that the group could not reserve, once it is likely to work again or
// nothing waits for it. Until then, no other shard is reserved in vain.
func (g *group) awaitShard(p *participant) {
	c := g.c
	defer c.free(p)
	ctx, cancel := context.WithCancel(c.cfg.Ctx)
	defer cancel()
	if p.stalled || p.acquireErr != nil {
		c.mu.Lock()
		c.mu.busy[p.id] = time.Now()
		c.wakeLocked()
		c.mu.Unlock()
	}
	go func() {
		// An earlier release could overtake the reservation, which never expires in a local owner.
		<-p.responded
		if !errors.Is(p.acquireErr, errNoOwner) && !errors.Is(p.acquireErr, errRemoteOwner) {
			s := c.newSession()
			s.release(p.owner, g.id)
			s.close()
		}
		if p.stalled && len(p.acquireReply.GetTxns()) > 0 {
			cancel() // the shard is only slow
		}
	}()
	// g.ctx lasts while the Acquire step waits for its response.
	for try := 0; p.stalled && g.ctx.Err() == nil || c.awaits(p.id); try++ {
		// A short timeout finds the successor of a silent owner. It grows for slow owners.
		if !timeutil.Sleep(ctx, timeutil.BackoffDelay(minRetryDelay, maxRetryDelay, g.refusals+try)) ||
			c.probe(ctx, p, timeutil.BackoffDelay(c.stallTimeout(), c.cfg.Timeout, try)) {
			return
		}
	}
}

// probe reports whether the transactions that wait for a shard should try again. They should if the
// shard would admit a group or has an error for them, or if they need other routes or another
// coordinator.
func (c *Coordinator) probe(ctx context.Context, p *participant, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	s := c.newSession()
	defer s.close()
	m := &kvdpb.PartRequest{Txn: s.id, Step: &kvdpb.PartRequest_Probe{Probe: &kvdpb.PartProbe{}}}
	var r response
	switch {
	case s.cluster.Lookup(p.key).GetShard() != p.id:
		return true
	case s.cluster.MayUseRemote():
		r.reply, r.err = s.cluster.Call(ctx, p.key, m)
	case s.cluster.Owner(p.id) == c.cfg.Member:
		r.reply, r.err = s.call(ctx, owner{c.cfg.Member, p.id}, m)
	default:
		return true
	}
	if r.err != nil {
		return s.cluster.Delivery(r.err) == Failed
	}
	return !r.reply.Busy
}

// awaits reports whether a waiting transaction needs the shard.
func (c *Coordinator) awaits(shard uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.ContainsFunc(c.mu.queue, func(x *txn) bool { return x.uses(shard) })
}

// registerLeases waits until the transaction's shards may attach keys to its leases, and then
// queues it again. A registration is logged in another shard, so a group cannot wait for it. The
// owners have already started the registrations.
func (c *Coordinator) registerLeases(x *txn) {
	s := c.newSession()
	defer s.close()
	responses, asked := make(chan response, len(x.parts)), 0
	for _, p := range x.parts {
		if p.reply().Status == kvdpb.GroupTxnReply_UNREGISTERED {
			asked++
			m := &kvdpb.PartRequest{Txn: s.id, Step: &kvdpb.PartRequest_Probe{Probe: &kvdpb.PartProbe{Leases: p.leases}}}
			s.send(p.shard.owner, m, func(reply *kvdpb.PartReply, err error) { responses <- response{reply, err} })
		}
	}
	for range asked {
		r := response{err: ErrRetry}
		select {
		case r = <-responses:
		case <-s.ctx.Done():
		case <-x.Ctx.Done():
		}
		if r.err != nil {
			if s.cluster.Delivery(r.err) != Failed {
				r.err = cmp.Or(x.Ctx.Err(), ErrRetry)
			}
			c.fail(x, r.err)
			return
		}
		x.missingLeases = append(x.missingLeases, r.reply.MissingLeases...)
	}
	c.requeue(x)
}
