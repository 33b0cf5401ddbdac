package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/config"
	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// startCluster starts n members in this process, so that the race detector and the invariant checks
// cover them. It waits until all members have reached the settled compatibility level, and returns
// one client per member.
func startCluster(t *testing.T, n int) []*clientv3.Client {
	peers, initial := make([]string, n), make([]string, n)
	for i := range n {
		peers[i] = "http://" + testutil.LoopbackAddress(t)
		initial[i] = fmt.Sprintf("m%d=%s", i, peers[i])
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	clients, members, errs := make([]*clientv3.Client, n), make([]*Member, n), make([]error, n)
	var wg sync.WaitGroup
	for i := range n {
		url := "http://" + testutil.LoopbackAddress(t)
		inv, err := config.Parse([]string{
			"--name", fmt.Sprint("m", i), "--data-dir", t.TempDir(), "--initial-cluster", strings.Join(initial, ","),
			"--listen-peer-urls", peers[i], "--initial-advertise-peer-urls", peers[i],
			"--listen-client-urls", url, "--advertise-client-urls", url,
			"--unsafe-no-fsync", "--block-cache-bytes=16777216",
			"--election-timeout=5000", // an election on a busy machine would skip revisions
		}, nil)
		require.NoError(t, err)
		inv.Config.Logger = zaptest.NewLogger(t, zaptest.Level(zap.WarnLevel))
		clients[i], err = clientv3.New(clientv3.Config{Endpoints: []string{url}, Logger: zap.NewNop()})
		require.NoError(t, err)
		wg.Go(func() { members[i], errs[i] = Start(ctx, inv.Config) })
	}
	wg.Wait()
	t.Cleanup(func() {
		for i, m := range members {
			_ = clients[i].Close()
			if m != nil {
				wg.Go(m.Close)
			}
		}
		wg.Wait()
	})
	require.NoError(t, errors.Join(errs...))
	for _, cli := range clients {
		require.Eventually(t, func() bool {
			now, err := kvdpb.NewShardAdminClient(cli.ActiveConnection()).Versions(ctx, &kvdpb.VersionsRequest{})
			return err == nil && now.Level >= uint32(version.Settled)
		}, time.Minute, 10*time.Millisecond)
	}
	return clients
}

// carrying is a running replicator.
type carrying struct {
	cancel context.CancelFunc
	ended  chan error
}

func carry(t *testing.T, from, to *clientv3.Client) *carrying {
	src := source.Open(source.Config{Client: from})
	c := migrateclient.New(migrateclient.Config{Source: src, Name: "the old one", Standby: to, Dir: t.TempDir(),
		OnTrouble: func(err error) { t.Logf("replicator: %v", err) }})
	ctx, cancel := context.WithCancel(t.Context())
	x := &carrying{cancel: cancel, ended: make(chan error, 1)}
	go func() { x.ended <- c.Run(ctx) }()
	t.Cleanup(x.stop)
	return x
}

func (x *carrying) stop() {
	x.cancel()
	select {
	case err := <-x.ended:
		x.ended <- err
	case <-time.After(time.Minute):
		panic("the replicator does not end")
	}
}

// reach waits until a standby has a revision.
func reach(t *testing.T, cli *clientv3.Client, revision int64) *kvdpb.StandbyStatus {
	t.Helper()
	var now *kvdpb.StandbyStatus
	require.Eventually(t, func() bool {
		var err error
		now, err = kvdpb.NewStandbyAdminClient(cli.ActiveConnection()).Status(t.Context(), &kvdpb.StandbyStatusRequest{})
		return err == nil && now.Reached >= revision && !now.Copying
	}, time.Minute, 5*time.Millisecond)
	return now
}

// everything returns all keys of a cluster at a revision, as text.
func everything(t *testing.T, cli *clientv3.Client, revision int64) (lines []string) {
	t.Helper()
	resp, err := cli.Get(t.Context(), "", clientv3.WithPrefix(), clientv3.WithRev(revision))
	require.NoError(t, err)
	for _, kv := range resp.Kvs {
		lines = append(lines, fmt.Sprintf("%q=%q %d %d %d %x", kv.Key, kv.Value, kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease))
	}
	return lines
}

// A standby copies a source that is under write load. It keeps replicating and serving reads while
// its shards split and other replicators take over. After the cutover, it continues with the
// source's next revision.
func TestStandbyReplicatesSourceAndContinuesAfterCutover(t *testing.T) {
	t.Parallel()
	from, fresh := startCluster(t, 1)[0], startCluster(t, 3)
	to := fresh[1]
	ctx := t.Context()
	lease, err := from.Grant(ctx, 600)
	require.NoError(t, err)
	rng := testutil.SharedRand(testutil.NewSeed(t))
	write := func(i int) {
		key := fmt.Sprintf("key/%03d", rng.IntN(300))
		var err error
		switch i % 10 {
		case 0:
			_, err = from.Delete(ctx, key)
		case 1:
			_, err = from.Delete(ctx, key, clientv3.WithRange(key+"~"))
		case 2:
			_, err = from.Txn(ctx).Then(clientv3.OpPut(key, "txn"),
				clientv3.OpPut("other/"+key, "txn", clientv3.WithLease(lease.ID)), clientv3.OpDelete("key/1")).Commit()
		default:
			_, err = from.Put(ctx, key, strings.Repeat("v", i%100))
		}
		require.NoError(t, err)
	}
	for i := range 500 {
		write(i)
	}
	at, err := from.Get(ctx, "x")
	require.NoError(t, err)
	_, err = from.Compact(ctx, at.Header.Revision-100)
	require.NoError(t, err)

	first := carry(t, from, to)
	stop := make(chan struct{})
	var writing sync.WaitGroup
	writing.Go(func() {
		for i := 0; ; i++ {
			select {
			case <-stop:
				return
			default:
				write(i)
			}
		}
	})
	now := reach(t, to, at.Header.Revision)
	require.Equal(t, "the old one", now.Standby.Name)

	// The standby serves reads at its revision, and rejects writes.
	_, err = to.Put(ctx, "key/1", "v")
	require.Equal(t, codes.FailedPrecondition, status.Code(err), "%v", err)
	require.ErrorContains(t, err, `the old one`)
	_, err = to.Grant(ctx, 10)
	require.ErrorContains(t, err, `the old one`)
	seen, err := fresh[2].Get(ctx, "", clientv3.WithPrefix())
	require.NoError(t, err)
	require.GreaterOrEqual(t, seen.Header.Revision, at.Header.Revision)
	require.Equal(t, everything(t, from, seen.Header.Revision), everything(t, to, seen.Header.Revision))

	// The standby's shards are split, and another replicator takes over.
	for _, key := range []string{"key/100", "key/200", "other"} {
		_, err = kvdpb.NewShardAdminClient(to.ActiveConnection()).Split(ctx, &kvdpb.ShardSplitRequest{Key: []byte(key)})
		require.NoError(t, err)
	}
	second := carry(t, from, fresh[0])
	require.ErrorIs(t, <-first.ended, migrateclient.ErrTakenOver)
	first.ended <- nil

	close(stop)
	writing.Wait()
	last, err := from.Get(ctx, "x")
	require.NoError(t, err)
	now = reach(t, to, last.Header.Revision)
	require.Equal(t, last.Header.Revision, now.Reached)

	// A replicator notices that another one has taken over even while the source is idle.
	third := carry(t, from, to)
	require.ErrorIs(t, <-second.ended, migrateclient.ErrTakenOver)
	second.ended <- nil

	// Leases are replicated even while no key changes.
	leases := func(want int) {
		t.Helper()
		require.Eventually(t, func() bool {
			there, err := to.Leases(ctx)
			return err == nil && len(there.Leases) == want
		}, time.Minute, 20*time.Millisecond)
	}
	short, err := from.Grant(ctx, 500)
	require.NoError(t, err)
	leases(2)
	_, err = from.Revoke(ctx, short.ID)
	require.NoError(t, err)
	leases(1)
	third.stop()
	require.ErrorIs(t, <-third.ended, context.Canceled)
	third.ended <- nil
	now = reach(t, to, last.Header.Revision)
	for revision := last.Header.Revision - 100; revision <= last.Header.Revision; revision += 10 {
		require.Equal(t, everything(t, from, revision), everything(t, to, revision), "revision %d", revision)
	}

	cutover := time.Now()
	opened, err := kvdpb.NewStandbyAdminClient(to.ActiveConnection()).Open(ctx, &kvdpb.StandbyOpenRequest{Session: now.Standby.Session, Revision: now.Reached})
	require.NoError(t, err)
	require.Nil(t, opened.Standby)
	put, err := fresh[2].Put(ctx, "new", "v", clientv3.WithLease(lease.ID))
	require.NoError(t, err)
	require.Equal(t, last.Header.Revision+1, put.Header.Revision)
	left, err := to.TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys())
	require.NoError(t, err)
	require.GreaterOrEqual(t, left.TTL, testutil.TTLLeft(lease.TTL, cutover), "the cutover restarts the lease")
	held, err := from.TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys())
	require.NoError(t, err)
	require.Len(t, left.Keys, len(held.Keys)+1)

	// A watch of the source resumes on the new cluster without a gap.
	watched := to.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(last.Header.Revision-50))
	var events, want []string
	for len(events) == 0 || !strings.HasPrefix(events[len(events)-1], fmt.Sprint(put.Header.Revision)) {
		events = append(events, changesOf(t, <-watched)...)
	}
	there := from.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(last.Header.Revision-50))
	for len(want) < len(events)-1 {
		want = append(want, changesOf(t, <-there)...)
	}
	require.Equal(t, want, events[:len(events)-1])

	// Revoking a copied lease deletes its copied keys.
	_, err = to.Revoke(ctx, lease.ID)
	require.NoError(t, err)
	gone, err := to.Get(ctx, "other/", clientv3.WithPrefix(), clientv3.WithCountOnly())
	require.NoError(t, err)
	require.Zero(t, gone.Count)
}

func changesOf(t *testing.T, resp clientv3.WatchResponse) (lines []string) {
	t.Helper()
	require.NoError(t, resp.Err())
	for _, e := range resp.Events {
		lines = append(lines, fmt.Sprintf("%d %v %q %q", e.Kv.ModRevision, e.Type, e.Kv.Key, e.Kv.Value))
	}
	return lines
}

// A standby follows revisions that delete several megabytes of keys, in one shard and across
// shards.
func TestStandbyReplicatesBulkDeletes(t *testing.T) {
	t.Parallel()
	from, to, ctx := startCluster(t, 1)[0], startCluster(t, 1)[0], t.Context()
	for cli, key := range map[*clientv3.Client]string{from: "b/460", to: "c/300"} {
		_, err := kvdpb.NewShardAdminClient(cli.ActiveConnection()).Split(ctx, &kvdpb.ShardSplitRequest{Key: []byte(key)})
		require.NoError(t, err)
	}
	carry(t, from, to)
	lease, err := from.Grant(ctx, 600)
	require.NoError(t, err)
	var ops []clientv3.Op
	for i := range 1500 {
		key := fmt.Sprintf("%c/%03d%s", 'a'+i/500, i%500, strings.Repeat("x", 10_000))
		if ops = append(ops, clientv3.OpPut(key, "v", clientv3.WithLease(lease.ID))); len(ops) == 100 {
			_, err := from.Txn(ctx).Then(ops...).Commit()
			require.NoError(t, err)
			ops = nil
		}
	}
	for _, prefix := range []string{"a/", "b/"} {
		_, err := from.Delete(ctx, prefix, clientv3.WithPrefix())
		require.NoError(t, err)
	}
	revoked, err := from.Revoke(ctx, lease.ID)
	require.NoError(t, err)
	last := revoked.Header.Revision
	reach(t, to, last)
	for revision := last - 2; revision <= last; revision++ {
		require.True(t, slices.Equal(everything(t, from, revision), everything(t, to, revision)), "revision %d", revision)
	}
}
