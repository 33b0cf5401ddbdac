package e2e

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestSurfaceOfTenant is TestSurface on a tenant, beside one that is loud and others that come and
// go. Its clients find it by its name; etcdctl and calls for one endpoint by its port.
func TestSurfaceOfTenant(t *testing.T) {
	onlyKvd(t)
	c := testcluster.Start(t, cluster.Options{
		Members: 3, TenantPorts: 1, Args: noFsync("--watch-progress-notify-interval=1s", "--tenant-domain="+cluster.TenantDomain),
	})
	n := &neighbours{cluster: c}
	require.NoError(t, n.tenant(t.Context(), "create quiet --port"))
	require.NoError(t, n.tenant(t.Context(), "create loud --writes 200"))
	e := &env{cluster: c, tenant: "quiet"}
	e.connect(t, func(members ...*cluster.Member) (*clientv3.Client, error) {
		return c.TenantClient(e.tenant, nil, members...)
	})
	loud, err := c.TenantClient("loud", nil)
	require.NoError(t, err)
	defer loud.Close()

	var all errgroup.Group
	stop := make(chan struct{})
	for range 8 {
		all.Go(func() error { return repeat(t.Context(), stop, time.Millisecond, loud, n.shout) })
	}
	all.Go(func() error { return repeat(t.Context(), stop, 2*time.Second, "passing", n.pass) })
	e.surface(t)
	close(stop)
	require.NoError(t, all.Wait())
	t.Logf("beside %d writes of the loud tenant, and %d that came and went", n.shouted.Load(), n.passed.Load())
	require.Positive(t, n.shouted.Load())
	require.Positive(t, n.passed.Load())
}

// repeat takes a step until stop is closed, and no more than one in each pace.
func repeat[T any](ctx context.Context, stop <-chan struct{}, pace time.Duration, with T, step func(context.Context, T) error) error {
	tick := time.NewTicker(pace)
	defer tick.Stop()
	for {
		one, cancel := context.WithTimeout(ctx, testcluster.Timeout)
		err := step(one, with)
		if cancel(); err != nil {
			return err
		}
		select {
		case <-stop:
			return nil
		case <-tick.C:
		}
	}
}

// neighbours are the tenants beside the one under test. They write the keys that its tests use.
type neighbours struct {
	cluster         *cluster.Cluster
	shouted, passed atomic.Int64
}

func (n *neighbours) tenant(ctx context.Context, command string) error {
	_, err := n.cluster.Kvctl(ctx, binaries.kvctl, strings.Fields("tenant "+command)...)
	return err
}

func surfaceKey(i int64) string { return fmt.Sprintf("test%03d/a", 1+i%int64(len(surfaceTests))) }

// shout writes as soon as the tenant's limit lets it, and compacts now and then.
func (n *neighbours) shout(ctx context.Context, cli *clientv3.Client) error {
	put, err := cli.Put(ctx, surfaceKey(n.shouted.Load()), strings.Repeat("loud", 1<<10))
	if err == nil && n.shouted.Add(1)%200 == 0 {
		_, err = cli.Compact(ctx, put.Header.Revision)
	}
	if errors.Is(err, rpctypes.ErrTooManyRequests) {
		return nil
	}
	return err
}

// pass makes a tenant, which has nothing of the one that had its name before, writes to it, and
// throws it away while its client is connected.
func (n *neighbours) pass(ctx context.Context, name string) error {
	if err := n.tenant(ctx, "create "+name); err != nil {
		return err
	}
	cli, err := n.cluster.TenantClient(name, nil)
	if err != nil {
		return err
	}
	defer cli.Close()
	put, err := cli.Put(ctx, surfaceKey(n.passed.Add(1)), name)
	if err != nil {
		return err
	}
	if put.Header.Revision != 2 {
		return fmt.Errorf("the first write of a new tenant has revision %d", put.Header.Revision)
	}
	return errors.Join(n.tenant(ctx, "delete "+name), n.tenant(ctx, "purge "+name))
}
