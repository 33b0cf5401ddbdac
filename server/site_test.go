package server

import (
	"context"
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestGroupsOfClustersDiffer(t *testing.T) {
	require.Equal(t, uint64(5), groups{cluster: firstCluster}.id(5))
	for _, cluster := range []uint32{0, 1, 7, math.MaxUint32} {
		for _, shard := range []uint64{1, 2, math.MaxUint32} {
			c, s := shardOf(groups{cluster: cluster}.id(shard))
			require.Equal(t, cluster, c)
			require.Equal(t, shard, s)
		}
	}
}

// Two clusters on the same three hosts are two etcds: each has its own keys, revisions, shards and
// watches, and one ends and comes back while the other serves.
func TestTwoClustersOnTheSameHosts(t *testing.T) {
	const number = 7
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	hosts := newCluster(t, 3)
	hosts.start(t, 0, 1, 2)
	defer hosts.stop(0, 1, 2)

	ports := *hosts
	ports.clients = []string{freeURL(t), freeURL(t), freeURL(t)}
	second := make([]*Cluster, 3)
	defer func() {
		for _, c := range second {
			c.undo()
		}
	}()
	start := func(run uint64, which ...int) {
		var all errgroup.Group
		for _, i := range which {
			h := hosts.members[i].host
			birth := *h.id.birth
			birth.ID, birth.Init = number, proto.CloneOf(birth.Init)
			birth.Init.ClusterId = number
			id := &identity{cluster: number, member: h.id.member, incarnation: run, birth: &birth, fresh: run == 1}
			second[i] = clusterOf(ports.config(t, i), id, h.log.Named("second"), func(err error) { t.Error(err) })
			all.Go(func() error { return h.start(ctx, number, second[i]) })
		}
		require.NoError(t, all.Wait())
	}
	start(1, 0, 1, 2)
	_, _, err := second[0].operations.Split(ctx, []byte("k1"))
	require.NoError(t, err)

	both := map[string]*cluster{"first": hosts, "second": &ports}
	for name, c := range both {
		events := c.client(t, 0).Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(1))
		for i := range 3 {
			put, err := c.client(t, i).Put(ctx, fmt.Sprint("k", i), name)
			require.NoError(t, err)
			require.Equal(t, int64(2+i), put.Header.Revision)
			told := <-events
			require.Len(t, told.Events, 1)
			require.Equal(t, name, string(told.Events[0].Kv.Value))
		}
	}
	require.Equal(t, 1, hosts.members[0].cluster.placement.Map().Len())
	require.Equal(t, 2, second[0].placement.Map().Len())
	watches, err := second[0].insight.Watches(ctx, &kvdpb.WatchesRequest{Limit: 10})
	require.NoError(t, err)
	require.Empty(t, watches.Silent)

	second[2].handOver()
	second[2].undo()
	away := second[2].id.member
	_, err = second[0].askReplica(ctx, away, second[0].placement.Map().Live()[0].Shard)
	require.Equal(t, codes.Unavailable, status.Code(err), "the first cluster must not answer in its place: %v", err)
	_, err = kvdpb.NewShardsClient(second[0].calls.to(away)).Describe(ctx, &kvdpb.DescribeRequest{})
	require.Equal(t, codes.Unavailable, status.Code(err), "nor must a frame be lost in silence: %v", err)
	_, err = hosts.client(t, 2).Put(ctx, "k3", "first")
	require.NoError(t, err)
	_, err = ports.client(t, 0).Put(ctx, "k3", "second")
	require.NoError(t, err)

	start(2, 2)
	for name, c := range both {
		all, err := c.client(t, 2).Get(ctx, "", clientv3.WithPrefix())
		require.NoError(t, err)
		require.Len(t, all.Kvs, 4)
		for _, kv := range all.Kvs {
			require.Equal(t, name, string(kv.Value))
		}
	}
}
