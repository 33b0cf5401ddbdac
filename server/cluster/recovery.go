package cluster

import (
	"context"
	"errors"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/recovery/forcenew"
	"github.com/kvd-io/kvd/shard/shardstate"
)

const (
	// followupRetry is the pause after a failed request of the follow-up.
	followupRetry = 250 * time.Millisecond
	// keptInterval is how often a member checks whether it still needs the stores of replaced
	// shards.
	keptInterval = 2 * time.Second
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
	if c.Manager.ReleaseKept(func(*kvdpb.KeptStore) bool { return true }) {
		c.Go(c.releaseKeptStores)
	}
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

// releaseKeptStores deletes each store that a recovery has replaced, once the new shards of its
// keys have all their replicas.
func (c *Cluster) releaseKeptStores(ctx context.Context) {
	for c.persist(ctx, c.Placement.Barrier) {
		v := c.Placement.View()
		incomplete := func(d *kvdpb.Descriptor) bool {
			copied := slices.DeleteFunc(slices.Clone(d.Replicas), func(r *kvdpb.Replica) bool { return !r.LastingVoter() || r.Joining || r.Rebuild })
			return len(copied) < v.WantedReplicas()
		}
		needed := func(k *kvdpb.KeptStore) bool {
			return slices.ContainsFunc(v.Map.Overlapping(keyspace.Span{Start: k.Keys.GetStart(), End: k.Keys.GetEnd()}), incomplete)
		}
		if !c.Manager.ReleaseKept(needed) || !timeutil.Sleep(ctx, keptInterval) {
			return
		}
	}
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
		if _, err := c.Router.Range(ctx, &pb.RangeRequest{Key: key, CountOnly: true}); err != nil && !isCorrupt(err) {
			return err
		}
	}
	_, _, err := c.Leases.List(ctx)
	return err
}

func isCorrupt(err error) bool {
	return errors.Is(err, mvcc.ErrCorrupt) || status.Code(err) == codes.DataLoss
}

// repairLeases makes sure that every attached key is deleted when its lease ends. A lease's record
// and its keys can be in different shards, of which only one has lost writes. The rest of a
// shard is skipped if it is corrupt.
func (c *Cluster) repairLeases(ctx context.Context) bool {
	for from := []byte{0}; from != nil; {
		span := shardstate.SpanOf(c.Placement.Map().Lookup(keyspace.User(from))).Intersect(keyspace.Users())
		next, _ := keyspace.UserKey(span.End) // nil after the last shard
		end := next
		if end == nil {
			end = []byte{0}
		}
		var page *pb.RangeResponse
		if !c.persist(ctx, func(ctx context.Context) (err error) {
			page, err = c.Router.Range(ctx, &pb.RangeRequest{Key: from, RangeEnd: end, Limit: followupPage})
			if isCorrupt(err) {
				c.Log.Warn("cannot repair the leases of a corrupt shard after the recovery", zap.Error(err))
				page, err = &pb.RangeResponse{}, nil
			}
			return err
		}) {
			return false
		}
		done := map[int64]bool{}
		for _, kv := range page.Kvs {
			if kv.Lease == 0 || done[kv.Lease] {
				continue
			}
			if !c.persist(ctx, func(ctx context.Context) (err error) {
				done[kv.Lease], err = c.reattach(ctx, kv, span)
				return err
			}) {
				return false
			}
		}
		from = next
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
