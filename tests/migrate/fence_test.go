package migrate

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/feature/migrate/fence"
	"github.com/kvd-io/kvd/tests/cluster"
)

// The fence blocks the writes of ordinary clients, also after a leader failure, until it is lifted.
func TestFenceBlocksWritesUntilLifted(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	c := start(ctx, t, cluster.Options{Binary: binaries.etcd, Members: 3})
	client := connect(t, c.Endpoints()...)

	short, err := client.Grant(ctx, 2)
	require.NoError(t, err)
	renewer := connect(t, c.Endpoints()...) // the lease must expire only behind the fence
	must(renewer.KeepAlive(ctx, short.ID))
	long, err := client.Grant(ctx, 600)
	require.NoError(t, err)
	_, err = client.Put(ctx, "short", "1", clientv3.WithLease(short.ID))
	require.NoError(t, err)

	// Each writer records its last acknowledged revision.
	var writers sync.WaitGroup
	var mu sync.Mutex
	answered := int64(0)
	for i := range 6 {
		own := connect(t, c.Members[i%3].ClientURL)
		writers.Go(func() {
			for ctx.Err() == nil {
				resp, err := own.Put(ctx, "key", "v")
				if err != nil {
					if rpctypes.Error(err) != rpctypes.ErrCorrupt {
						t.Errorf("a writer got %v", err)
					}
					return
				}
				mu.Lock()
				answered = max(answered, resp.Header.Revision)
				mu.Unlock()
			}
		})
	}
	waitFor(ctx, t, "the writers write", func() bool { mu.Lock(); defer mu.Unlock(); return answered > 100 })
	held, err := anyOwner().Raise(ctx, client)
	require.NoError(t, err)
	require.NoError(t, renewer.Lease.Close())
	writers.Wait()
	require.GreaterOrEqual(t, held.Revision, answered)
	t.Logf("the last revision is %d, the last answer had %d", held.Revision, answered)

	refused := func(what string, err error) {
		t.Helper()
		require.ErrorIs(t, rpctypes.Error(err), rpctypes.ErrCorrupt, what)
	}
	_, err = client.Delete(ctx, "key")
	refused("deletion", err)
	_, err = client.Txn(ctx).Then(clientv3.OpDelete("key")).Commit()
	refused("transaction", err)
	_, err = client.Grant(ctx, 5)
	refused("grant", err)
	_, err = client.Revoke(ctx, long.ID)
	refused("revocation", err)
	_, err = client.KeepAliveOnce(ctx, long.ID)
	require.NoError(t, err)

	// An expired lease keeps its key, even after the leader is killed.
	waitFor(ctx, t, "the short lease has no time left", func() bool {
		ttl, err := client.TimeToLive(ctx, short.ID)
		return err == nil && ttl.TTL <= 0
	})
	status, err := client.Status(ctx, c.Members[0].ClientURL)
	require.NoError(t, err)
	for _, m := range c.Members {
		own, err := client.Status(ctx, m.ClientURL)
		require.NoError(t, err)
		if own.Header.MemberId != status.Leader {
			continue
		}
		require.NoError(t, m.Kill())
		again, err := anyOwner().Raise(ctx, client)
		require.NoError(t, err)
		require.Equal(t, held, again)
		require.NoError(t, m.Start())
		require.NoError(t, m.WaitReady(ctx))
		waitFor(ctx, t, "the member that was lost holds the fence as well", func() bool {
			attempt, end := context.WithTimeout(ctx, time.Second)
			defer end()
			_, err := connect(t, m.ClientURL).Put(attempt, "key", "v")
			return rpctypes.Error(err) == rpctypes.ErrCorrupt
		})
	}
	got, err := client.Get(ctx, "short")
	require.NoError(t, err)
	require.Len(t, got.Kvs, 1)
	require.Equal(t, held.Revision, got.Header.Revision)

	state, err := fence.Read(ctx, client)
	require.NoError(t, err)
	require.True(t, state.Stands())
	require.NoError(t, anyOwner().Lift(ctx, client))
	require.NoError(t, anyOwner().Lift(ctx, client))
	state, err = fence.Read(ctx, client)
	require.NoError(t, err)
	require.False(t, state.Stands())
	put, err := client.Put(ctx, "key", "after")
	require.NoError(t, err)
	require.Greater(t, put.Header.Revision, held.Revision)
	waitFor(ctx, t, "the lease that had expired ends", func() bool {
		got, err := client.Get(ctx, "short")
		return err == nil && len(got.Kvs) == 0
	})

	// Raise rejects a source that has a real CORRUPT alarm.
	_, err = etcdserverpb.NewMaintenanceClient(client.ActiveConnection()).Alarm(ctx,
		&etcdserverpb.AlarmRequest{Action: etcdserverpb.AlarmRequest_ACTIVATE, MemberID: status.Leader, Alarm: etcdserverpb.AlarmType_CORRUPT})
	require.NoError(t, err)
	_, err = anyOwner().Raise(ctx, client)
	var corrupt *fence.CorruptError
	require.ErrorAs(t, err, &corrupt)
	require.Equal(t, []uint64{status.Leader}, corrupt.Members)
}

// Raise must reject a kvd source, because kvd's alarm does not block writes that are already in
// flight.
func TestEtcdWriteFenceRefusesToRunAgainstKvdCluster(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	c := start(ctx, t, cluster.Options{Binary: binaries.kvd})
	_, err := anyOwner().Raise(ctx, connect(t, c.Endpoints()...))
	require.ErrorIs(t, err, fence.ErrKvd)
}
