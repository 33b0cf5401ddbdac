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

// TestEtcdAPIInTenant runs the etcd API tests of TestSurface on a tenant, while a noisy neighbor
// writes and other tenants are created and deleted. Clients reach the tenant by its host name.
// etcdctl and calls to a single endpoint use the tenant's port.
func TestEtcdAPIInTenant(t *testing.T) {
	onlyKvd(t)
	c := testcluster.Start(t, cluster.Options{
		Members: 3, TenantPorts: 1, Args: noFsync("--watch-progress-notify-interval=1s", "--tenant-domain="+cluster.TenantDomain),
	})
	n := &neighbors{cluster: c}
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
		all.Go(func() error { return repeat(t.Context(), stop, time.Millisecond, loud, n.writeNoise) })
	}
	all.Go(func() error { return repeat(t.Context(), stop, 2*time.Second, "passing", n.createAndDelete) })
	e.surface(t)
	close(stop)
	require.NoError(t, all.Wait())
	t.Logf("beside %d writes of the loud tenant, and %d that came and went", n.noisyWrites.Load(), n.passed.Load())
	require.Positive(t, n.noisyWrites.Load())
	require.Positive(t, n.passed.Load())
}

// repeat calls step immediately and then at most once per interval pace, until stop is closed.
func repeat[T any](ctx context.Context, stop <-chan struct{}, pace time.Duration, with T, step func(context.Context, T) error) error {
	tick := time.NewTicker(pace)
	defer tick.Stop()
	for {
		one, cancel := context.WithTimeout(ctx, testcluster.Timeout)
		err := step(one, with)
		cancel()
		if err != nil {
			return err
		}
		select {
		case <-stop:
			return nil
		case <-tick.C:
		}
	}
}

// neighbors generates the activity of the tenants other than the one under test. They write the
// same keys as the tests do, so that a leak between tenants makes a test fail.
type neighbors struct {
	cluster             *cluster.Cluster
	noisyWrites, passed atomic.Int64
}

func (n *neighbors) tenant(ctx context.Context, command string) error {
	_, err := n.cluster.Kvctl(ctx, binaries.kvctl, strings.Fields("tenant "+command)...)
	return err
}

func surfaceKey(i int64) string { return fmt.Sprintf("test%03d/a", 1+i%int64(len(surfaceTests))) }

// writeNoise sends one of the noisy tenant's writes, and compacts after every 200 successful ones.
// Hitting the rate limit is not an error.
func (n *neighbors) writeNoise(ctx context.Context, cli *clientv3.Client) error {
	put, err := cli.Put(ctx, surfaceKey(n.noisyWrites.Load()), strings.Repeat("loud", 1<<10))
	if err == nil && n.noisyWrites.Add(1)%200 == 0 {
		_, err = cli.Compact(ctx, put.Header.Revision)
	}
	if errors.Is(err, rpctypes.ErrTooManyRequests) {
		return nil
	}
	return err
}

// createAndDelete creates a tenant, checks that it has no data from an earlier tenant of that name,
// writes to it, and deletes it while its client is connected.
func (n *neighbors) createAndDelete(ctx context.Context, name string) error {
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
