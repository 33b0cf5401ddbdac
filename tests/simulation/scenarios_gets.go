package simulation

import (
	"context"
	"errors"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/history"
	"github.com/kvd-io/kvd/tests/internal/whole"
)

const (
	followerGetsMetric = "kvd_router_follower_gets_total"
	unwrittenKey       = "k00/other"
)

// getConcurrently sends waves of recorded gets through one member, so that they form batches.
func getConcurrently(r *round, _ *member) {
	const clients, waves = 12, 4
	via, began := pick(r.rng, r.gateways()), r.Now()
	var keys [][]byte
	for range clients {
		c := r.newClient(via)
		if keys == nil {
			keys = [][]byte{c.Key(), c.Key()}
		}
		r.working.Go(func() {
			for wave := range time.Duration(waves) {
				time.Sleep(began + wave*burstTime/waves - r.Now())
				if _, err := c.Do(context.Background(), history.Request{Range: &pb.RangeRequest{Key: pick(c.Rand, keys)}}); err != nil {
					return
				}
			}
		})
	}
}

// countFollowerGets adds the gets that followers have served since their last start to the totals.
func countFollowerGets(r *round) {
	for _, m := range r.gateways() {
		_ = within(callTimeout, func(ctx context.Context) error {
			n, err := m.metric(ctx, followerGetsMetric)
			r.Counts["follower gets"] += int(n)
			return err
		})
	}
}

// followerGets races batches of gets on a follower with writes of firstShardKey.
type followerGets struct {
	*spread
	owner, follower *member
	running         sync.WaitGroup
	// acknowledged is the revision of the last write, and responses are those of the current case.
	acknowledged int64
	responses    []*clientv3.GetResponse
}

// checkFollowerGets tests the rules for gets on followers in the documentation of package router.
func checkFollowerGets(s *spread) {
	s.awaitService(s.members)
	g := &followerGets{spread: s, owner: s.awaitSoleOwner()}
	g.follower = s.others(g.owner)[0]
	g.put()
	for _, race := range []func(){g.withoutWrites, g.withLaggingReplica, g.duringPut, g.afterTransaction, g.withLateResponse, g.withOldAuth} {
		g.resumeBatches()
		race()
		g.running.Wait()
		g.checkResponses()
	}
}

// resumeBatches sends gets until the follower serves some itself.
func (g *followerGets) resumeBatches() {
	g.setRoundTrip(roundTrip)
	before := g.metric(g.follower, followerGetsMetric)
	for range 20 {
		for range 4 {
			g.start(64, unwrittenKey)
			g.running.Wait()
		}
		if g.metric(g.follower, followerGetsMetric) > before {
			return
		}
	}
	g.Fail("the follower serves no gets")
}

// start sends n concurrent gets through the follower.
func (g *followerGets) start(n int, key string) {
	for range n {
		g.running.Go(func() {
			floor := g.acknowledged
			resp := g.get(g.follower, key)
			if resp.Header.Revision < floor {
				g.Fail("a get is stale: it has revision %d after a write at %d", resp.Header.Revision, floor)
			}
			if key == firstShardKey {
				g.responses = append(g.responses, resp)
			}
		})
	}
}

// occupy sends as many gets as the follower forwards before it forms batches.
func (g *followerGets) occupy() {
	g.start(8, unwrittenKey)
	time.Sleep(roundTrip / 20)
}

func (g *followerGets) startBatch() {
	g.occupy()
	g.start(3, unwrittenKey)
	g.start(3, firstShardKey)
}

func (g *followerGets) put() {
	g.acknowledged = g.do(g.owner, clientv3.OpPut(firstShardKey, "v")).Put().Header.Revision
}

// checkResponses checks that each get has returned the state at the revision in its header.
func (g *followerGets) checkResponses() {
	for _, resp := range g.responses {
		at, got := resp.Header.Revision, resp.Kvs[0].ModRevision
		if got > at {
			g.Fail("a get is too new: it returns version %d at revision %d", got, at)
		}
		if want := g.get(g.owner, firstShardKey, clientv3.WithRev(at)).Kvs[0].ModRevision; got != want {
			g.Fail("a get is stale: it returns version %d instead of %d at revision %d", got, want, at)
		}
	}
	g.responses = nil
}

func (g *followerGets) withoutWrites() {
	began := g.Now()
	g.startBatch()
	g.running.Wait()
	if took := g.Now() - began; took > roundTrip*3/2 {
		g.Fail("a batch of gets takes %v instead of one round trip", took)
	}
}

func (g *followerGets) stall(kind whole.ConnKind) {
	held := stalled(kind)
	held.Delay = roundTrip / 2
	g.Network.Set(g.owner.Machine, g.follower.Machine, held)
}

func (g *followerGets) withLaggingReplica() {
	g.stall(whole.RaftConns)
	g.put()
	g.startBatch()
}

func (g *followerGets) duringPut() {
	g.running.Go(g.put)
	time.Sleep(roundTrip) // the put's confirmation
	g.startBatch()
}

// afterTransaction makes the batch arrive between a transaction's decision and its apply.
func (g *followerGets) afterTransaction() {
	g.acknowledged = g.do(g.owner, putInBothShards).Txn().Header.Revision
	g.startBatch()
}

// withLateResponse holds a confirmation back until the follower has applied a later put. More gets
// arrive after that put.
func (g *followerGets) withLateResponse() {
	g.stall(whole.RequestConns)
	g.startBatch()
	time.Sleep(roundTrip)
	g.put()
	g.start(3, firstShardKey)
	time.Sleep(roundTrip)
	g.setRoundTrip(roundTrip)
}

// withOldAuth enables authentication, of which the follower does not learn.
func (g *followerGets) withOldAuth() {
	g.must("adding root", func(ctx context.Context) error {
		_, addUser := g.owner.cli.UserAdd(ctx, "root", "secret")
		_, grant := g.owner.cli.UserGrantRole(ctx, "root", "root")
		return errors.Join(addUser, grant)
	})
	g.stall(whole.RaftConns)
	g.must("enabling authentication", func(ctx context.Context) error { _, err := g.owner.cli.AuthEnable(ctx); return err })
	for range 32 {
		g.running.Go(func() {
			if within(time.Second, func(ctx context.Context) error { _, err := g.follower.cli.Get(ctx, firstShardKey); return err }) == nil {
				g.Fail("an anonymous get succeeded although authentication is enabled")
			}
		})
	}
}
