package server

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/version"
)

// A revision may change the same key more than once. Range watches and single-key watches must
// deliver the same events for it after a split, a merge and a restart, and all members must compute
// the same hash.
func TestKeyChangedTwiceInOneRevisionSurvivesSplitAndMerge(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	all := []int{0, 1, 2}
	defer c.stop(all...)
	raise := func(cfg *config.Config) { cfg.RaiseTo = version.Oldest }
	c.startWith(t, raise, all...)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	cli := c.client(t, 0)
	keys := []string{"a", "m", "z"}
	for _, k := range keys {
		_, err := cli.Put(ctx, k, "old")
		require.NoError(t, err)
	}
	left, _, err := c.members[0].cluster.Router.Split(ctx, []byte("m"))
	require.NoError(t, err)
	for _, m := range c.members {
		require.Eventually(t, func() bool {
			raised := true
			m.cluster.Manager.Each(func(r *shard.Replica) bool {
				raised = raised && r.Level() == version.Oldest
				return true
			})
			return raised
		}, time.Minute, 10*time.Millisecond)
	}

	from := func(k string) clientv3.Op { return clientv3.OpDelete(k, clientv3.WithFromKey()) }
	for i, ops := range [][]clientv3.Op{
		{from("a"), clientv3.OpPut("a", "1"), clientv3.OpPut("m", "1")},
		{clientv3.OpPut("m", "2"), clientv3.OpPut("z", "2"), from("m")},
		{from("a"), clientv3.OpPut("a", "3"), clientv3.OpPut("z", "3"), from("m"), from("a")},
		{clientv3.OpPut("a", "4"), clientv3.OpPut("m", "4"), from("b")},
	} {
		_, err := c.client(t, i%3).Txn(ctx).Then(ops...).Commit()
		require.NoError(t, err)
	}
	history := func(member int, key string, n int, opts ...clientv3.OpOption) (lines []string) {
		t.Helper()
		watch := c.client(t, member).Watch(ctx, key, append(opts, clientv3.WithRev(2), clientv3.WithPrevKV())...)
		for len(lines) < n {
			resp, ok := <-watch
			require.True(t, ok)
			require.NoError(t, resp.Err())
			for _, e := range resp.Events {
				lines = append(lines, fmt.Sprint(e.Type, " ", e.Kv, " was ", e.PrevKv))
			}
		}
		require.Len(t, lines, n)
		return lines
	}
	everything := history(0, "a", 3+5+4+5+3, clientv3.WithFromKey())
	ofA, ofM := history(0, "a", 1+2+3+1), history(0, "m", 1+2+2+2)
	check := func() {
		t.Helper()
		var sum uint32
		for i := range c.members {
			require.Equal(t, everything, history(i, "a", len(everything), clientv3.WithFromKey()))
			require.Equal(t, ofA, history(i, "a", len(ofA)))
			require.Equal(t, ofM, history(i, "m", len(ofM)))
			var h router.Hash
			require.Eventually(t, func() bool {
				// HashKV fails until every shard has an owner.
				h, err = c.members[i].cluster.Router.HashKV(ctx, 0)
				return err == nil
			}, time.Minute, 10*time.Millisecond)
			require.True(t, i == 0 || h.Sum == sum)
			sum = h.Sum
		}
	}
	check()
	require.Eventually(t, func() bool {
		_, err = c.members[2].cluster.Operations.Merge(ctx, left.Shard, 0, true)
		return err == nil
	}, 3*time.Minute, 20*time.Millisecond)
	check()
	c.stop(all...)
	c.startWith(t, raise, all...)
	check()
}
