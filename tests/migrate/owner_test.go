package migrate

import (
	"context"
	"os/exec"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/feature/migrate/fence"
	"github.com/kvd-io/kvd/feature/migrate/replay"
	"github.com/kvd-io/kvd/proto/alarmid"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
)

// anyOwner returns an owner that regards every fence as its own.
func anyOwner() *fence.Owner {
	return &fence.Owner{Claim: alarmid.Forward.Claim(1, 1), Earlier: alarmid.IsClaim, Unclaimed: true}
}

func TestAtMostOneCompetingAttemptGetsTheFence(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	client := connect(t, start(ctx, t, cluster.Options{Binary: binaries.etcd}).Endpoints()...)
	for range 20 {
		winners := make(chan fence.Owner, 2)
		var attempts sync.WaitGroup
		for i := range uint16(2) {
			attempts.Go(func() {
				owner := fence.Owner{Claim: alarmid.Forward.Claim(1, i)}
				if last(owner.Acquire(ctx, client)) == nil && owner.Seal(ctx, client, 1) == nil {
					winners <- owner
				} else {
					_ = owner.Lift(ctx, client) // it fails if the other attempt has won
				}
			})
		}
		attempts.Wait()
		require.Less(t, len(winners), 2)
		require.Equal(t, len(winners) == 1, must(fence.Read(ctx, client)).Stands())
		require.NoError(t, anyOwner().Lift(ctx, client))
	}
}

// An etcd without authentication migrates to a secured cluster, and back through one follower. The
// standby of a rehearsal can disturb neither direction.
func TestFinishedCutoversAreFinalAndDestinationStaysSecured(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	old := start(ctx, t, cluster.Options{Binary: binaries.etcd, Members: 3})
	fresh, spare := start(ctx, t, cluster.Options{Binary: binaries.kvd}), start(ctx, t, cluster.Options{Binary: binaries.kvd})
	from, to, rehearsed := connect(t, old.Endpoints()...), protect(ctx, t, fresh), connect(t, spare.Endpoints()...)
	must(from.Put(ctx, "/app/a", "v", clientv3.WithLease(must(from.Grant(ctx, 600)).ID)))
	m, rehearsal := newMover(ctx, t, old, fresh, "--user", "root:secret"), newMover(ctx, t, old, spare)
	require.Contains(t, m.run("check"), `the clients of "/app/" need a user`)
	rehearsal.until(`"following"`, "start")
	m.until(`"following"`, "start")
	m.run("abort")
	must(to.UserAdd(ctx, "app", "pw"))
	must(to.RoleAdd(ctx, "app"))
	must(to.RoleGrantPermission(ctx, "app", "/app/", "/app0", clientv3.PermissionType(clientv3.PermReadWrite)))
	must(to.UserGrantRole(ctx, "app", "app"))
	require.ErrorContains(t, last(to.AuthDisable(ctx)), "after the cutover")
	require.ErrorContains(t, last(to.Put(ctx, "k", "v")), "is a standby")
	require.Contains(t, m.run("check"), "can write as user app")
	require.Contains(t, m.run("verify", "--once", "-w", "simple"), "has its own users")

	rehearsalChangesNothing := func() {
		t.Helper()
		before := must(fence.Read(ctx, from))
		require.NotContains(t, rehearsal.status().Next, "kvctl")
		require.Regexp(t, `another migration.*\nnext: .*(alarm disarm|delete the role)`, rehearsal.refused("switch"))
		require.Contains(t, rehearsal.run("abort"), "was not reopened")
		require.ErrorContains(t, replay.RunRollback(ctx, replay.RollbackConfig{From: rehearsed, To: from}), "still a standby")
		require.Equal(t, before, must(fence.Read(ctx, from)))
	}
	// Older releases raise only this alarm.
	must(pb.NewMaintenanceClient(from.ActiveConnection()).Alarm(ctx,
		&pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: alarmid.Fence, Alarm: pb.AlarmType_CORRUPT}))
	rehearsalChangesNothing()
	require.NoError(t, anyOwner().Lift(ctx, from))

	m.run("switch", "--clients-moved")
	rehearsalChangesNothing()
	app := as(t, fresh, "app:pw")
	must(app.Put(ctx, "/app/b", "v"))
	require.ErrorIs(t, last(app.Put(ctx, "/other", "v")), rpctypes.ErrPermissionDenied)

	follower := old.Endpoints()[0]
	before := must(from.Status(ctx, follower))
	if before.Leader == before.Header.MemberId {
		follower = old.Endpoints()[1]
	}
	syncing, stop := context.WithCancel(ctx)
	defer stop()
	rollback := replay.RollbackConfig{From: to, To: connect(t, follower), OnProgress: func(replay.RollbackProgress) { stop() }}
	rollback.ClientsMoved, rollback.AllowWeakerAuth = true, true
	require.ErrorIs(t, replay.RunRollback(syncing, rollback), context.Canceled)
	require.Greater(t, must(from.Status(ctx, follower)).RaftTerm, before.RaftTerm)
	rehearsalChangesNothing()

	for range 2 {
		out, err := exec.CommandContext(ctx, binaries.kvctl, "--endpoints", fresh.Endpoints()[0], "--user", "root:secret",
			"migrate", "back", "--switch", "--allow-weaker-auth", "--to", follower).CombinedOutput()
		require.NoError(t, err, "%s", out)
		require.ErrorContains(t, replay.RunRollback(ctx, replay.RollbackConfig{From: to, To: from}), "already complete")
		require.Empty(t, must(from.RoleList(ctx)).Roles)
		require.NotNil(t, must(from.Put(ctx, "/app/b", "w", clientv3.WithPrevKV())).PrevKv)
	}
	require.Contains(t, m.refused("switch"), "has fenced this cluster")
	require.ErrorIs(t, last(app.Put(ctx, "/app/b", "v")), rpctypes.ErrCorrupt)
}

// The etcd belongs to one rollback at a time, and a new etcd can replace one that has diverged
// during an interrupted rollback.
func TestRollbackOwnsItsEtcdAndSurvivesItsLoss(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	old, fresh := start(ctx, t, cluster.Options{Binary: binaries.etcd}), start(ctx, t, cluster.Options{Binary: binaries.kvd})
	etcd, kvd := connect(t, old.Endpoints()...), connect(t, fresh.Endpoints()...)
	waitFor(ctx, t, "kvd has an incarnation ID", func() bool { return clusterStatus(ctx, kvd).GetIncarnation() != 0 })
	first := must(etcd.Put(ctx, "k", "v")).Header
	m := newMover(ctx, t, old, fresh)
	m.until(`"following"`, "start")

	// An older kvctl was killed during its cutover.
	must(kvdpb.NewStandbyAdminClient(kvd.ActiveConnection()).Follow(ctx, &kvdpb.StandbyFollow{Source: first.ClusterId}))
	must(pb.NewMaintenanceClient(etcd.ActiveConnection()).Alarm(ctx,
		&pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: alarmid.Fence, Alarm: pb.AlarmType_CORRUPT}))
	require.Contains(t, m.run("switch"), "names no owner")

	require.NoError(t, fence.Reserve(ctx, etcd, fence.Reservation{}, 1))
	require.ErrorContains(t, last(replay.Turn(ctx, replay.RollbackConfig{From: kvd, To: etcd})), "rollback of another cluster")
	require.Contains(t, m.status().Next, "--force")
	syncing, stop := context.WithCancel(ctx)
	defer stop()
	rollback := replay.RollbackConfig{From: kvd, To: etcd, Force: true, ClientsMoved: true, OnProgress: func(replay.RollbackProgress) { stop() }}
	require.ErrorIs(t, replay.RunRollback(syncing, rollback), context.Canceled)
	require.Error(t, must(fence.ReadReservation(ctx, etcd)).Check(1))

	killed := fence.Owner{Claim: alarmid.Rollback.Claim(first.ClusterId, 1)}
	must(killed.Acquire(ctx, kvd))
	must(etcd.Delete(ctx, "k"))
	require.ErrorIs(t, last(replay.Turn(ctx, replay.RollbackConfig{From: kvd, To: etcd})), replay.ErrClosed)
	require.Contains(t, m.status().Next, "alarm disarm")

	// A replication that is left running must stop renewing leases after the rollback.
	replacement := connect(t, start(ctx, t, cluster.Options{Binary: binaries.etcd}).Endpoints()...)
	must(replacement.Put(ctx, "k", "v"))
	must(killed.Acquire(ctx, replacement)) // a snapshot contains the alarms
	forgotten := make(chan error, 1)
	go func() {
		forgotten <- replay.RunRollback(ctx, replay.RollbackConfig{From: kvd, To: replacement, ClientsMoved: true})
	}()
	require.Equal(t, first.Revision, must(replay.Turn(ctx, replay.RollbackConfig{From: kvd, To: replacement, ClientsMoved: true})))
	require.ErrorContains(t, <-forgotten, "no longer reserved")
	require.NotContains(t, m.status().Next, "alarm disarm")
	require.ErrorIs(t, last(replay.Turn(ctx, replay.RollbackConfig{From: kvd, To: etcd})), fence.ErrForeign)
}
