package storage

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
)

func TestLastKnownShardStatusIsUsedWhenPeersFail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		responses := make(chan *kvdpb.ReplicaStatus, 1)
		r := newRemoteShards(func(ctx context.Context) []router.ShardInfo {
			info := router.ShardInfo{Descriptor: &kvdpb.Descriptor{Shard: 2}}
			select {
			case info.Status = <-responses:
			case <-ctx.Done():
			}
			return []router.ShardInfo{info}
		}, time.Second)
		defer r.close()
		expect := func(when string, index uint64, wait time.Duration) {
			began := time.Now()
			require.Equal(t, index, r.statuses()[2].GetAppliedIndex(), when)
			require.Equal(t, wait, time.Since(began), when)
		}
		responses <- &kvdpb.ReplicaStatus{AppliedIndex: 5}
		expect("the owner responds", 5, 0)
		responses <- &kvdpb.ReplicaStatus{AppliedIndex: 7}
		expect("after a write", 7, 0)
		responses <- &kvdpb.ReplicaStatus{AppliedIndex: 6}
		expect("a lagging replica responds", 7, 0)
		responses <- nil
		expect("all replicas are down", 7, 0)
		expect("the owner hangs", 7, time.Second)
		expect("the owner still hangs", 7, 0)
	})
}
