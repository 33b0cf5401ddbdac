package tenants

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
)

// TestLimitsAffectOnlyTheirTenant checks that each limit is enforced and named in the error, and
// does not affect another tenant.
func TestLimitsAffectOnlyTheirTenant(t *testing.T) {
	t.Parallel()
	h := start(t, cluster.Options{})
	h.run("tenant create small --bytes 1MiB --connections 1 --watches 2 --shards 2")
	h.run("tenant create other")
	small, other := h.client("small", nil), h.client("other", nil)
	lease, err := small.Grant(h.ctx, 600)
	require.NoError(t, err)

	_, err = h.client("small", nil).Get(h.ctx, "k")
	require.ErrorContains(t, err, "its limit --connections")
	for i := range 3 {
		created := <-small.Watch(h.ctx, fmt.Sprint(i), clientv3.WithCreatedNotify())
		if i < 2 {
			require.NoError(t, created.Err())
		} else {
			require.ErrorContains(t, created.Err(), "its limit --watches")
		}
	}
	h.run("--tenant small shard split m")
	h.fails("--tenant small shard split x", "its limit --shards")

	for i := 0; err == nil || i == 0; i++ {
		require.Less(t, i, 100, "the quota stops nothing")
		_, err = small.Put(h.ctx, fmt.Sprint("large", i), strings.Repeat("v", 200<<10))
	}
	require.ErrorIs(t, err, rpctypes.ErrNoSpace)
	h.put(other, "k", strings.Repeat("v", 1<<20))
	h.run("put k v")
	h.fails("status", "tenant small: alarm NOSPACE")
	require.Equal(t, "small", h.list(t)[0].Tenant.Name, "trouble stands first")
	h.run("tenant set small --bytes 0 --writes 1")
	h.run("--tenant small alarm disarm")
	h.retry("status")

	var refused atomic.Int64
	var writers sync.WaitGroup
	for range 10 {
		writers.Go(func() {
			if _, err := small.Put(h.ctx, "k", ""); err != nil && assert.ErrorIs(t, err, rpctypes.ErrTooManyRequests) {
				refused.Add(1)
			}
			_, err := other.Put(h.ctx, "k", "")
			assert.NoError(t, err)
		})
	}
	_, err = small.KeepAliveOnce(h.ctx, lease.ID)
	require.NoError(t, err)
	deleted, err := small.Delete(h.ctx, "large", clientv3.WithPrefix())
	require.NoError(t, err)
	_, err = small.Compact(h.ctx, deleted.Header.Revision)
	require.NoError(t, err)
	writers.Wait()
	require.Positive(t, refused.Load())
	h.fails("--tenant small limit remove tenant", "there is no limit")

	families, err := h.Members[0].Metrics(h.ctx)
	require.NoError(t, err)
	byTenant := map[string]float64{}
	for _, m := range families["kvd_tenant_refused_total"].GetMetric() {
		byTenant[m.Label[0].GetValue()] = m.Counter.GetValue()
	}
	require.GreaterOrEqual(t, byTenant["small"], float64(refused.Load()+2))
	require.Contains(t, byTenant, "other")
	require.Zero(t, byTenant["other"])
	require.NotEmpty(t, families["kvd_tenant_admission_rejections_total"].GetMetric())
	shown := h.run("tenant show small")
	require.Regexp(t, `rate-limit on .*, [1-9]\d* rejection`, shown)
	require.Regexp(t, `watch-limit on .*, [1-9]\d* rejection`, shown)
}
