package cluster

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/recovery/forcenew"
	"github.com/kvd-io/kvd/shard/shardstate"
)

const (
	// followupRetry is the pause after a failed request of the follow-up.
	followupRetry = 250 * time.Millisecond
	// orphanTTL is the TTL in seconds of a lease whose record was lost. A client that still runs
	// has that long to renew the lease.
	orphanTTL = 60
	// followupPage is the number of keys that are read at a time.
	followupPage = 128
)

// FollowUpOnRecovery starts the work that a recovery has left to this member, if any: it waits
// until every shard serves, repairs the leases and records the event. After a restart, the work
// begins again.
func (c *Cluster) FollowUpOnRecovery() {
	f, err := forcenew.ReadFollowup(c.Dir)
	c.LogError("follow up on the recovery", err)
	if f == nil {
		return
	}
	c.Go(func(ctx context.Context) {
		ctx = auth.Exempt(ctx)
		if !c.persist(ctx, c.readAllShards) || f.CheckLeases && !c.repairLeases(ctx) {
			return
		}
		c.Events.RecordProcess(&kvdpb.ClusterEvent{Message: f.Message, Reason: f.Reason, Warning: true})
		c.persist(ctx, func(context.Context) error { return forcenew.FinishFollowup(c.Dir) })
	})
}

// persist repeats a step until it succeeds. It returns false if ctx ends first.
func (c *Cluster) persist(ctx context.Context, step func(context.Context) error) bool {
	for {
		attempt, cancel := context.WithTimeout(ctx, c.Config.RequestTimeout())
		err := step(attempt)
		cancel()
		if err == nil {
			return true
		}
		c.Log.Debug("retrying a step after the recovery", zap.Error(err))
		if !timeutil.Sleep(ctx, followupRetry) {
			return false
		}
	}
}

func (c *Cluster) readAllShards(ctx context.Context) error {
	for _, d := range c.Placement.Map().Overlapping(keyspace.Users()) {
		key, _ := keyspace.UserKey(d.Start)
		if len(key) == 0 {
			key = []byte{0}
		}
		if _, err := c.Router.Range(ctx, &pb.RangeRequest{Key: key, CountOnly: true}); err != nil {
			return err
		}
	}
	_, _, err := c.Leases.List(ctx)
	return err
}

// repairLeases makes sure that every attached key is deleted when its lease ends. A lease's record
// and its keys can be in different shards, of which only one has lost writes.
func (c *Cluster) repairLeases(ctx context.Context) bool {
	type attachment struct {
		lease int64
		shard *kvdpb.Descriptor
	}
	for from := []byte{0}; from != nil; {
		var page *pb.RangeResponse
		if !c.persist(ctx, func(ctx context.Context) (err error) {
			page, err = c.Router.Range(ctx, &pb.RangeRequest{Key: from, RangeEnd: []byte{0}, Limit: followupPage})
			return err
		}) {
			return false
		}
		done := map[attachment]bool{}
		for _, kv := range page.Kvs {
			a := attachment{kv.Lease, c.Placement.Map().Lookup(keyspace.User(kv.Key))}
			if a.lease == 0 || done[a] {
				continue
			}
			if !c.persist(ctx, func(ctx context.Context) (err error) {
				done[a], err = c.reattach(ctx, kv, shardstate.SpanOf(a.shard).Intersect(keyspace.Users()))
				return err
			}) {
				return false
			}
		}
		from = nil
		if page.More {
			from = append(page.Kvs[len(page.Kvs)-1].Key, 0)
		}
	}
	return true
}

// reattach registers the span of a key in its lease's record, and grants the lease again if the
// record is lost. It returns false if the key has meanwhile left the lease.
func (c *Cluster) reattach(ctx context.Context, kv *mvccpb.KeyValue, span keyspace.Span) (registered bool, err error) {
	if err := c.Leases.Register(ctx, kv.Lease, span); !errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) {
		return err == nil, err
	}
	now, err := c.Router.Range(ctx, &pb.RangeRequest{Key: kv.Key})
	if err != nil || len(now.Kvs) == 0 || now.Kvs[0].Lease != kv.Lease {
		return false, err
	}
	// The grant fails while the lease is being revoked. The retry then finds out whether the
	// revocation has deleted the key.
	if _, err := c.Leases.Grant(ctx, kv.Lease, orphanTTL); err != nil {
		return false, err
	}
	err = c.Leases.Register(ctx, kv.Lease, span)
	return err == nil, err
}
