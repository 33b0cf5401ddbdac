package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// cancelTimeout limits the request that cancels a member's splits.
const cancelTimeout = 2 * time.Second

// Cancel implements ShardOperations.
func (o *Operations) Cancel(ctx context.Context, id uint64) (what string, err error) {
	if err := o.placement.Barrier(ctx); err != nil {
		return "", err
	}
	if d := o.placement.Map().ByID(id); d != nil && d.Merge == nil {
		if what, err := o.withdrawMerge(ctx, id); what != "" {
			return what, err
		}
	}
	m := o.placement.Map()
	d := m.ByID(id)
	if d == nil || d.Phase != kvdpb.Descriptor_LIVE {
		return "", status.Errorf(codes.NotFound, "kvd: no shard %d", id)
	}
	return o.cancel(ctx, m, d)
}

// cancel cancels the operation that a shard's descriptor or its owner knows about.
func (o *Operations) cancel(ctx context.Context, m *clusterstate.Map, d *kvdpb.Descriptor) (what string, err error) {
	id, doing := d.Shard, clusterstate.Doing(m, d)
	what = doing.Words(d, o.Name)
	if doing == "" || doing == clusterstate.Splitting {
		if split := o.cancelSplits(ctx, d); split != "" {
			return split, nil
		}
	}
	if doing == "" {
		to := d.PreferredOwner
		if to == 0 || o.owns(ctx, id, to) {
			return "", status.Errorf(codes.FailedPrecondition, "kvd: shard %d has no operation in progress", id)
		}
		_, err := o.update(ctx, prefer(id, 0))
		return fmt.Sprintf("transfer to %s", o.Name(to)), err
	}
	if doing == clusterstate.Merging {
		return what, o.cancelMerge(ctx, d)
	}
	if i := slices.IndexFunc(d.Replicas, func(r *kvdpb.Replica) bool { return r.Rebuild && !r.Joining && !r.Leaving }); i >= 0 {
		_, err := o.update(ctx, rebuild(d, d.Replicas[i].Replica, true))
		return what, err
	}
	i := slices.IndexFunc(d.Replicas, func(r *kvdpb.Replica) bool { return r.Joining && !r.Rebuild })
	if i < 0 {
		return "", status.Errorf(codes.FailedPrecondition, "kvd: the operation on shard %d can no longer be canceled: %s", id, what)
	}
	joining := d.Replicas[i].Replica
	if _, err := o.update(ctx, clusterstate.Removal(d, d.Replicas[i])); err != nil {
		return "", err
	}
	return what, o.await(ctx, func(d *kvdpb.Descriptor) (bool, error) { return d.ReplicaByID(joining) == nil, nil }, id)
}

// cancelSplits cancels the splits of a shard that can still be canceled, and describes them. It
// asks every member with a replica, because any of them may have been the owner.
func (o *Operations) cancelSplits(ctx context.Context, d *kvdpb.Descriptor) string {
	ctx, cancel := context.WithTimeout(ctx, cancelTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	var keys [][]byte
	for _, r := range d.Replicas {
		wg.Go(func() {
			found := o.cancelSplitsOn(ctx, r.Member, d.Shard)
			mu.Lock()
			defer mu.Unlock()
			keys = append(keys, found...)
		})
	}
	wg.Wait()
	if len(keys) == 0 {
		return ""
	}
	shown := make([]string, len(keys))
	for i, key := range keys {
		shown[i] = keyspace.Format(key)
	}
	return "split at " + strings.Join(shown, ", ")
}

func (o *Operations) cancelSplitsOn(ctx context.Context, member, shard uint64) [][]byte {
	if member == o.cfg.Member {
		return o.cfg.Manager.CancelSplits(shard)
	}
	conn, err := o.cfg.Conn(member)
	if err == nil {
		var resp *kvdpb.CancelSplitsResponse
		if resp, err = kvdpb.NewShardsClient(conn).CancelSplits(ctx, &kvdpb.CancelSplitsRequest{Shard: shard}); err == nil {
			return resp.Keys
		}
	}
	// An unreachable member aborts or completes its splits on its own.
	o.cfg.Logger.Info("could not ask a member for splits to cancel", zap.Uint64("shard", shard), zap.Error(err))
	return nil
}
