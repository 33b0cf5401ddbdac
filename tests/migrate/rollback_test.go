package migrate

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/feature/migrate/replay"
	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
)

// rollback is a running replay.RunRollback. ctx ends with its error.
type rollback struct {
	t       *testing.T
	ctx     context.Context
	stop    func()
	reached atomic.Int64
}

func startRollback(ctx context.Context, t *testing.T, config replay.RollbackConfig) *rollback {
	running, cancel := context.WithCancel(ctx)
	ended, end := context.WithCancelCause(context.WithoutCancel(ctx))
	r := &rollback{t: t, ctx: ended, stop: func() {
		cancel()
		<-ended.Done()
	}}
	config.OnProgress = func(p replay.RollbackProgress) { r.reached.Store(p.Reached) }
	config.OnTrouble = func(err error) { t.Logf("retrying: %v", err) }
	go func() { end(replay.RunRollback(running, config)) }()
	t.Cleanup(r.stop)
	return r
}

// await waits until the etcd has a revision.
func (r *rollback) await(revision int64) {
	r.t.Helper()
	waitFor(r.t.Context(), r.t, "the etcd has caught up", func() bool {
		require.NoError(r.t, context.Cause(r.ctx))
		return r.reached.Load() >= revision
	})
}

// failure waits until the replication has ended, and returns its error.
func (r *rollback) failure() error {
	<-r.ctx.Done()
	return context.Cause(r.ctx)
}

// summary describes a key and its value briefly.
func summary(key, value []byte) string {
	return fmt.Sprintf("%.20q (%d bytes) = %.20q (%x)", key, len(key), value, crc32.ChecksumIEEE(value))
}

// contents lists the current keys without their first bytes, and their values and leases.
func contents(ctx context.Context, t *testing.T, side *source.Source, cut int) (all []string) {
	require.NoError(t, side.Keys(ctx, must(side.Revision(ctx)), nil, func(page []*mvccpb.KeyValue) error {
		for _, kv := range page {
			all = append(all, fmt.Sprint(summary(kv.Key[cut:], kv.Value), kv.Lease))
		}
		return nil
	}))
	return all
}

// requireSameHistory compares the events from first to last and the keys at last, except for
// replay.Scratch.
func requireSameHistory(ctx context.Context, t *testing.T, a, b *clientv3.Client, first, last int64) {
	t.Helper()
	var sides [2][]string
	for i, client := range []*clientv3.Client{a, b} {
		all := events(ctx, t, client, first, last)
		for _, kv := range must(client.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(last))).Kvs {
			all = append(all, &mvccpb.Event{Kv: kv})
		}
		for _, e := range all {
			if kv := e.Kv; string(kv.Key) != replay.Scratch {
				sides[i] = append(sides[i], fmt.Sprintln(kv.ModRevision, e.Type, summary(kv.Key, kv.Value), kv.CreateRevision, kv.Version, kv.Lease))
			}
		}
	}
	require.Equal(t, sides[0], sides[1])
}

// rollbackPair starts an empty kvd and an empty etcd.
func rollbackPair(ctx context.Context, t *testing.T, etcdArgs ...string) (fresh, old *cluster.Cluster, config replay.RollbackConfig) {
	fresh = start(ctx, t, cluster.Options{Binary: binaries.kvd, Args: []string{"--bcrypt-cost=4"}})
	old = start(ctx, t, cluster.Options{Binary: binaries.etcd, Args: etcdArgs})
	config = replay.RollbackConfig{From: connect(t, fresh.Endpoints()...), To: connect(t, old.Endpoints()...), ClientsMoved: true}
	waitFor(ctx, t, "kvd is at its final level", func() bool {
		_, err := fresh.Kvctl(ctx, binaries.kvctl, "migrate", "back", "--abandon")
		return err == nil
	})
	return fresh, old, config
}

func hasProblem(ctx context.Context, kvd *clientv3.Client, kind kvdpb.Problem_Kind) bool {
	return slices.ContainsFunc(clusterStatus(ctx, kvd).Problems, func(p *kvdpb.Problem) bool { return p.Kind == kind })
}

func TestRollbackNeedsConfirmationAndFencesEtcdAfterStrayWrite(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	fresh, old, config := rollbackPair(ctx, t)
	kvd, etcd := config.From, config.To
	unconfirmed := replay.RollbackConfig{From: kvd, To: etcd}
	require.ErrorContains(t, replay.RunRollback(ctx, unconfirmed), "--clients-moved")
	require.ErrorContains(t, last(replay.Turn(ctx, unconfirmed)), "--clients-moved")
	require.Empty(t, must(etcd.RoleList(ctx)).Roles)

	back := startRollback(ctx, t, config)
	back.await(must(kvd.Put(ctx, "k", "1")).Header.Revision)
	back.stop()
	back = startRollback(ctx, t, unconfirmed)
	back.await(must(kvd.Put(ctx, "k", "2")).Header.Revision)

	// The stray write takes the revision and the key of kvd's next write.
	must(etcd.Put(ctx, "k", "stray"))
	must(kvd.Put(ctx, "k", "3"))
	require.ErrorContains(t, back.failure(), "diverged")
	require.ErrorIs(t, last(etcd.Put(ctx, "k", "stray")), rpctypes.ErrCorrupt)
	require.True(t, hasProblem(ctx, kvd, kvdpb.Problem_ROLLBACK_LOST))
	require.Regexp(t, "rollback path .* is lost: the etcd has diverged", newMover(ctx, t, old, fresh).run("status"))
	must(fresh.Kvctl(ctx, binaries.kvctl, "migrate", "back", "--abandon"))
	require.False(t, hasProblem(ctx, kvd, kvdpb.Problem_ROLLBACK_LOST))
}

// An etcd behind a slow link keeps up with steady writes, but is never at kvd's newest revision.
func TestRollbackCutsOverUnderSteadyWrites(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	_, old, config := rollbackPair(ctx, t)
	kvd, etcd := config.From, config.To
	slowly := func(ctx context.Context, method string, req, resp any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		timeutil.Sleep(ctx, 200*time.Millisecond)
		return invoke(ctx, method, req, resp, conn, opts...)
	}
	config.To = must(clientv3.New(clientv3.Config{
		Endpoints: old.Endpoints(), Logger: zap.NewNop(), DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(slowly)},
	}))
	defer config.To.Close()

	acknowledged := make(chan int64, 1)
	go func() {
		var revision int64
		for range timeutil.Every(ctx, 40*time.Millisecond) {
			resp, err := kvd.Put(ctx, "k", "v")
			if err != nil {
				break // kvd is fenced
			}
			revision = resp.Header.Revision
		}
		acknowledged <- revision
	}()
	final := must(replay.Turn(ctx, config))
	require.Equal(t, final, <-acknowledged)
	requireSameHistory(reqctx.AcceptStale(ctx), t, kvd, etcd, 2, final)
}

func TestRollbackReplaysLargeRevisions(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	_, _, config := rollbackPair(ctx, t)
	kvd, etcd := config.From, config.To
	back := startRollback(ctx, t, config)
	commit := func(ops ...clientv3.Op) int64 { return must(kvd.Txn(ctx).Then(ops...).Commit()).Header.Revision }

	// Every sixth key has the lease. Those keys exceed a request, and the others a watch part.
	lease := must(kvd.Grant(ctx, 600)).ID
	for at := 0; at < 2400; at += 120 {
		var ops []clientv3.Op
		for i := at; i < at+120; i++ {
			ops = append(ops, clientv3.OpPut(fmt.Sprintf("jobs/%04d%4500s", i, ""), "", clientv3.WithLease(lease*clientv3.LeaseID(i%6/5))))
		}
		commit(ops...)
	}
	first := must(kvd.Revoke(ctx, lease)).Header.Revision
	deleted := commit(clientv3.OpDelete("jobs/", clientv3.WithPrefix()))
	back.await(deleted)
	back.stop()
	back = startRollback(ctx, t, config)

	huge := strings.Repeat("k", 1_200_000)
	commit(clientv3.OpPut("a"+huge, "v"))
	commit(clientv3.OpPut("b"+huge, "v"))
	commit(clientv3.OpPut("c"+huge, "v"))
	mirror := connect(t, start(ctx, t, cluster.Options{Binary: binaries.etcd}).Endpoints()...)
	require.NoError(t, replay.CopyPrefix(ctx, replay.CopyConfig{From: kvd, To: mirror, Finish: true}))
	require.EqualValues(t, 3, must(mirror.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithCountOnly())).Count)
	commit(clientv3.OpDelete("a" + huge))
	commit(clientv3.OpDelete("b", clientv3.WithRange("d")))
	commit(clientv3.OpPut("x", huge))
	commit(clientv3.OpPut("y", huge))
	end := commit(clientv3.OpPut("x", "", clientv3.WithIgnoreValue()), clientv3.OpPut("y", "", clientv3.WithIgnoreValue()))
	back.await(end)
	requireSameHistory(ctx, t, kvd, etcd, first, end)
}

func TestRollbackReportsRevisionThatEtcdRejects(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	_, _, config := rollbackPair(ctx, t, "--max-request-bytes=10000")
	must(config.From.Put(ctx, "k", strings.Repeat("v", 1<<20)))
	require.ErrorContains(t, replay.RunRollback(ctx, config), "larger --max-request-bytes")
	require.True(t, hasProblem(ctx, config.From, kvdpb.Problem_ROLLBACK_LOST))
}

func TestRollbackKeepsEtcdWithinItsQuota(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	_, _, config := rollbackPair(ctx, t, "--quota-backend-bytes=3000000", "--backend-batch-limit=1")
	kvd, etcd := config.From, config.To
	back := startRollback(ctx, t, config)
	write := func(count, keys int) (revision int64) {
		for i := range count {
			revision = must(kvd.Put(ctx, fmt.Sprint(i%keys), strings.Repeat("v", 100_000))).Header.Revision
		}
		return revision
	}
	must(kvd.Compact(ctx, write(3, 1)))
	waitFor(ctx, t, "the etcd is compacted", func() bool { return errors.Is(last(etcd.Get(ctx, "0", clientv3.WithRev(2))), rpctypes.ErrCompacted) })
	back.await(write(35, 1)) // the history exceeds the quota
	write(40, 40)            // the keys exceed it
	require.ErrorContains(t, back.failure(), "--quota-backend-bytes")
	require.True(t, hasProblem(ctx, kvd, kvdpb.Problem_ROLLBACK_STOPPED))
}

func TestRollbackEtcdAdmitsNoUserThatKvdDenies(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	fresh, old, config := rollbackPair(ctx, t, "--bcrypt-cost=4")
	secure := func(c *clientv3.Client) {
		must(c.RoleAdd(ctx, "app"))
		must(c.RoleGrantPermission(ctx, "app", "a", "z", clientv3.PermissionType(clientv3.PermRead)))
		for user, role := range map[string]string{"root": "root", "deleted": "app", "changed": "app", "demoted": "app"} {
			must(c.UserAdd(ctx, user, "old"))
			must(c.UserGrantRole(ctx, user, role))
		}
		must(c.AuthEnable(ctx))
	}
	secure(config.From)
	config.From = as(t, fresh, "root:old")
	require.ErrorContains(t, replay.RunRollback(ctx, config), "only kvd has authentication enabled")
	secure(config.To)
	config.To, config.Dir = as(t, old, "root:old"), t.TempDir()
	kvd, back := config.From, startRollback(ctx, t, config)
	back.await(must(kvd.Put(ctx, "b", "1")).Header.Revision)

	must(kvd.UserDelete(ctx, "deleted"))
	must(kvd.UserChangePassword(ctx, "changed", "new"))
	must(kvd.UserRevokeRole(ctx, "demoted", "app"))
	must(kvd.RoleRevokePermission(ctx, "app", "a", "z"))
	must(kvd.RoleGrantPermission(ctx, "app", "a", "c", clientv3.PermissionType(clientv3.PermRead)))
	must(kvd.UserAdd(ctx, "added", "new"))
	must(kvd.UserGrantRole(ctx, "added", "app"))
	back.await(must(kvd.Put(ctx, "b", "2")).Header.Revision)
	for _, user := range []string{"deleted", "changed"} {
		require.ErrorIs(t, last(config.To.Authenticate(ctx, user, "old")), rpctypes.ErrAuthFailed)
	}
	require.ErrorIs(t, last(as(t, old, "demoted:old").Get(ctx, "b")), rpctypes.ErrPermissionDenied)
	for _, user := range []string{"changed:new", "added:new"} {
		client := as(t, old, user)
		must(client.Get(ctx, "b"))
		require.ErrorIs(t, last(client.Get(ctx, "d")), rpctypes.ErrPermissionDenied)
	}
}
