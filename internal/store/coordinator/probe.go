package coordinator

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/kvd-io/kvd/internal/base/backoff"
	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	minRetryDelay = time.Millisecond
	maxRetryDelay = 100 * time.Millisecond
)

// awaitShard frees a shard that the group could not reserve, once it is likely to work again or no
// transaction waits for it. Until then, no other shard is reserved in vain. The caller has called
// g.hold.
func (g *group) awaitShard(p *participant, refusals int) {
	c := g.c
	defer g.unhold()
	defer c.free(p)
	ctx, cancel := context.WithTimeout(g.ctx, c.cfg.Timeout)
	defer cancel()
	if p.stalled || p.acquireErr != nil {
		c.mu.Lock()
		c.mu.busy[p.id] = time.Time{}
		c.wakeLocked()
		c.mu.Unlock()
	}
	if !awaitClosed(ctx, p.responded) || !errors.Is(p.acquireErr, errNoOwner) && !errors.Is(p.acquireErr, errRemoteOwner) {
		g.release(p.owner, g.id)
	}
	probe := &kvdpb.PartRequest{Txn: g.id, Step: &kvdpb.PartRequest_Probe{Probe: &kvdpb.PartProbe{}}}
	for try := refusals; c.awaits(p.id) && timeutil.Sleep(ctx, backoff.Delay(minRetryDelay, maxRetryDelay, try)); try++ {
		var reply *kvdpb.PartReply
		var err error
		switch {
		case g.cluster.MayUseRemote():
			reply, err = g.cluster.Call(ctx, p.key, probe)
		case g.cluster.Owner(p.id) == c.cfg.Member && g.cluster.Lookup(p.key).GetShard() == p.id:
			reply, err = g.call(ctx, owner{c.cfg.Member, p.id}, probe)
		default:
			// The transactions need another coordinator or other routes.
			return
		}
		if err == nil && !reply.Busy {
			return
		}
	}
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
		}
		if r.err != nil {
			if s.cluster.Delivery(r.err) != Failed {
				r.err = ErrRetry
			}
			c.fail(x, r.err)
			return
		}
		x.missingLeases = append(x.missingLeases, r.reply.MissingLeases...)
	}
	c.requeue(x)
}
