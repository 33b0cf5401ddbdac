package migrate

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/feature/migrate/fence"
	"github.com/kvd-io/kvd/proto/alarmid"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// This file tests standbys whose members follow the source themselves.

// allSlow makes a member log its replicator's in-process calls as slow requests.
const allSlow = "--warning-unary-request-duration=1ns"

// operator runs kvctl against a standby.
type operator struct {
	t     *testing.T
	c     *cluster.Cluster
	flags []string
}

func (o operator) try(args ...string) (string, error) {
	out, err := o.c.Kvctl(testcluster.Context(o.t), binaries.kvctl, slices.Concat([]string{"--dial-timeout=1m", "--command-timeout=1m"}, o.flags, args)...)
	return string(out), err
}

func (o operator) run(args ...string) string {
	o.t.Helper()
	out, err := o.try(args...)
	require.NoError(o.t, err)
	return out
}

func (o operator) fails(text string, args ...string) {
	o.t.Helper()
	require.ErrorContains(o.t, last(o.try(args...)), text)
}

// awaitReport waits until the standby's report satisfies a condition, and returns it.
func awaitReport(t *testing.T, standby *clientv3.Client, holds func(*kvdpb.StandbyReport) bool) (r *kvdpb.StandbyReport) {
	t.Helper()
	waitFor(testContext(t), t, "the standby's report", func() bool {
		s, _ := kvdpb.NewShardAdminClient(standby.ActiveConnection()).Status(testcluster.Within(t, 5*time.Second), &kvdpb.StatusRequest{})
		r = s.GetStandby()
		return r != nil && holds(r)
	})
	return r
}

func inGap(r *kvdpb.StandbyReport) bool { return len(r.Gaps) > 0 && r.Gaps[len(r.Gaps)-1].UntilMs == 0 }

func awaitCurrent(t *testing.T, standby *clientv3.Client, revision int64) *kvdpb.StandbyReport {
	t.Helper()
	return awaitReport(t, standby, func(r *kvdpb.StandbyReport) bool { return r.Revision >= revision && r.LagMs >= 0 && !inGap(r) })
}

// nextSecond waits until the next whole second has begun, and returns it.
func nextSecond(t *testing.T) string {
	at := time.Now().Add(time.Second).Truncate(time.Second)
	waitFor(testContext(t), t, "the next second", func() bool { return time.Now().After(at.Add(10 * time.Millisecond)) })
	return at.Format(time.RFC3339)
}

func writeFile(t *testing.T, path, content string) string {
	require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
	return path
}

func TestEtcdReleasesGetHistoryAndBackupFromStandby(t *testing.T) {
	t.Parallel()
	for _, release := range testcluster.EtcdReleases {
		t.Run(release, func(t *testing.T) {
			t.Parallel()
			etcd, tool := testcluster.EtcdRelease(t, release)
			ctx, dir := testContext(t), t.TempDir()
			certs := must(cluster.NewCerts(dir))
			old := testcluster.Start(t, cluster.Options{Binary: etcd, ClientTLS: certs, Args: []string{"--bcrypt-cost=4"}})
			reader := testcluster.User{Name: "app", Password: "app", Role: "app", Read: [2]string{"app/", "app0"}}
			testcluster.EnableAuth(t, testcluster.Client(t, old), "secret", reader)
			from := testcluster.As(t, old, "root", "secret")
			must(from.Put(ctx, "app/config", "good"))
			must(from.Put(ctx, "private", "1"))
			before := nextSecond(t)

			fresh := testcluster.Start(t, cluster.Options{ClientTLS: certs, Args: []string{
				"--standby-of=" + old.Endpoints()[0], "--standby-cacert=" + certs.CA, "--standby-cert=" + certs.ClientCert, "--standby-key=" + certs.ClientKey,
				"--standby-user=root", "--standby-password-file=" + writeFile(t, filepath.Join(dir, "password"), "secret\n"),
			}})
			secure := []string{"--cacert", certs.CA, "--cert", certs.ClientCert, "--key", certs.ClientKey}
			root, app := operator{t, fresh, append(secure, "--user=root:secret")}, operator{t, fresh, append(slices.Clone(secure), "--user=app:app")}
			waitFor(ctx, t, "the first copy", func() bool { return last(root.try("standby", "status")) == nil })
			to, target := testcluster.As(t, fresh, "root", "secret"), "file://"+t.TempDir()
			root.run("backup", "start", target)

			lease := must(from.Grant(ctx, 600)).ID
			good := must(from.Put(ctx, "app/lock", "held", clientv3.WithLease(lease))).Header.Revision
			awaitCurrent(t, to, good)
			at := nextSecond(t)
			deleted := must(from.Delete(ctx, "app/", clientv3.WithPrefix())).Header.Revision
			awaitCurrent(t, to, deleted)
			require.Equal(t, "good\n", app.run("get", "app/config", "--at", at, "--print-value-only"))
			require.Contains(t, app.run("history", "app/config"), "deleted")
			app.fails("permission denied", "get", "private", "--at", at)
			app.fails("permission denied", "history", "private")
			require.Regexp(t, fmt.Sprintf(` %d +0 +0 +2 `, deleted), app.run("history", "--prefix", "app/"))
			app.fails("permission denied", "history", "--prefix", "private")
			rejected := <-to.Watch(ctx, "app/config")
			require.ErrorContains(t, rejected.Err(), "is a standby")
			root.fails("completed its first copy at", "get", "app/config", "--at", before)
			root.fails("is a standby", "put", "k", "v")
			require.Contains(t, root.run("standby", "verify"), "All 1 keys are the same")
			require.Contains(t, root.run("status"), "Restorable")

			must(from.Compact(ctx, deleted))
			must(kvdpb.NewBackupAdminClient(to.ActiveConnection()).Flush(ctx, &kvdpb.BackupFlushRequest{}))
			file := filepath.Join(dir, "snapshot")
			root.fails("completed its first copy at", "backup", "restore", target, "--at", before, "-o", file)
			root.run("backup", "restore", target, "--at", at, "-o", file)
			require.Len(t, must(filepath.Glob(fmt.Sprintf("%s/*/mark-source-%016x", strings.TrimPrefix(target, "file://"),
				must(from.Get(ctx, "k")).Header.ClusterId))), 1)
			require.Equal(t, deleted, must(from.Get(ctx, "k")).Header.Revision, "the standby writes nothing")

			again := testcluster.New(t, cluster.Options{Binary: etcd})
			m := again.Members[0]
			out, err := exec.CommandContext(ctx, tool, "snapshot", "restore", file, "--name", m.Name, "--data-dir", m.DataDir,
				"--initial-cluster", testcluster.InitialCluster(m), "--initial-advertise-peer-urls", m.PeerURL).CombinedOutput()
			require.NoError(t, err, "%s", out)
			require.NoError(t, again.StartAll(ctx))
			restored := testcluster.As(t, again, "root", "secret")
			require.Equal(t, good, must(restored.Get(ctx, "k")).Header.Revision)
			require.Len(t, must(restored.Get(ctx, "app/", clientv3.WithPrefix())).Kvs, 2)
			require.EqualValues(t, 600, must(restored.TimeToLive(ctx, lease)).GrantedTTL)
		})
	}
}

func TestMembersFollowThroughFaultsUntilCutover(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	old := start(ctx, t, cluster.Options{Binary: binaries.etcd})
	from, line := connect(t, old.Endpoints()...), newLink(t, old.Endpoints()[0])
	put := func(key, value string, opts ...clientv3.OpOption) int64 {
		return must(from.Put(ctx, key, value, opts...)).Header.Revision
	}
	put("a/gone", "1")
	must(from.Compact(ctx, put("z/kept", "1")))
	fresh := start(ctx, t, cluster.Options{Binary: binaries.kvd, Members: 3, Args: []string{"--standby-of=" + line.URL, "--initial-split-keys=m"}})
	to, admin, target := connect(t, fresh.Endpoints()...), operator{t, fresh, nil}, "file://"+t.TempDir()
	awaitCurrent(t, to, put("a/key", "1"))
	admin.run("backup", "start", target)

	leader := clusterStatus(ctx, to)
	victim := fresh.Members[slices.IndexFunc(fresh.Members, func(m *cluster.Member) bool {
		return slices.ContainsFunc(leader.Members, func(s *kvdpb.MemberStatus) bool { return s.Name == m.Name && s.MemberId == leader.LeaderMemberId })
	})]
	require.NoError(t, victim.Kill())
	awaitCurrent(t, to, put("a/key", "2"))
	require.NoError(t, victim.Restart(ctx))
	exact := put("a/key", "3")
	awaitCurrent(t, to, exact)
	early := nextSecond(t)
	awaitReport(t, to, func(r *kvdpb.StandbyReport) bool {
		return time.Since(must(time.Parse(time.RFC3339, early))).Milliseconds() > r.LagMs
	})

	// The source compacts while it is unreachable.
	line.Cut()
	lost := put("a/key", "lost")
	must(from.Delete(ctx, "a/gone"))
	compacted := put("a/key", "4")
	must(from.Compact(ctx, compacted))
	require.NotEmpty(t, awaitReport(t, to, inGap).Error)
	blind := nextSecond(t)
	admin.fails("has not been current since", "get", "a/key", "--at", blind)
	line.Mend()
	gaps := awaitCurrent(t, to, compacted).Gaps
	require.Equal(t, []int64{lost, compacted - 1}, []int64{gaps[len(gaps)-1].FirstLost, gaps[len(gaps)-1].LastLost})
	requireSameKeys(ctx, t, from, to, compacted)
	admin.fails("was not current between", "get", "a/key", "--at", blind)
	require.Equal(t, "3\n", admin.run("get", "a/key", "--at", early, "--print-value-only"), "history before the gap is kept")
	require.ErrorContains(t, last(must(kvdpb.NewHistoryClient(to.ActiveConnection()).Range(ctx,
		&kvdpb.HistoryRangeRequest{Key: []byte("a/key"), Revision: lost})).Recv()), "compacted")
	require.EqualValues(t, 2, gauge(ctx, t, fresh, "kvd_standby_lost_revisions"))
	require.Contains(t, admin.run("standby", "status"), "the source compacted revisions")
	file := filepath.Join(t.TempDir(), "snapshot")
	waitFor(ctx, t, "the backup continues after the gap", func() bool {
		return last(admin.try("backup", "restore", target, "--rev", fmt.Sprint(compacted), "-o", file)) == nil
	})
	admin.fails("the standby was not current", "backup", "restore", target, "--at", blind, "-o", file+"2")

	admin.run("standby", "stop")
	admin.fails("the standby was stopped", "status")
	admin.fails("not needed", "migrate", "start")
	resumed := put("a/key", "5")
	require.Equal(t, "4\n", admin.run("get", "a/key", "--print-value-only"))
	admin.run("standby", "start")
	awaitCurrent(t, to, resumed)
	late := nextSecond(t)

	admin.run("migrate", "switch", "--clients-moved", "--max-pause=1m")
	require.Equal(t, resumed+1, must(to.Put(ctx, "a/key", "6")).Header.Revision)
	admin.fails("was not current between", "get", "a/key", "--at", blind)
	require.Equal(t, "5\n", admin.run("get", "a/key", "--at", late, "--print-value-only"), "the cutover keeps the timestamps")
	require.NoError(t, victim.Stop(ctx))
	require.NoError(t, victim.Restart(ctx), "--standby-of is ignored after the cutover")
	must(kvdpb.NewBackupAdminClient(to.ActiveConnection()).Flush(ctx, &kvdpb.BackupFlushRequest{}))
	admin.run("backup", "restore", target, "--rev", fmt.Sprint(resumed+1), "-o", file+"3")
}

// The source is restored to undo a deletion, and is then compacted beyond the standby's revision.
// Only a comparison of all keys shows that.
func TestStandbyStopsIfSourceGoesBackInTime(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	old := start(ctx, t, cluster.Options{Binary: binaries.etcd})
	from, line, member := connect(t, old.Endpoints()...), newLink(t, old.Endpoints()[0]), old.Members[0]
	must(from.Put(ctx, "precious", "1"))
	image := filepath.Join(t.TempDir(), "image")
	require.NoError(t, member.Stop(ctx))
	require.NoError(t, os.CopyFS(image, os.DirFS(member.DataDir)))
	require.NoError(t, member.Restart(ctx))
	fresh := start(ctx, t, cluster.Options{Binary: binaries.kvd, Args: []string{"--standby-of=" + line.URL, allSlow}})
	to, admin, target := connect(t, fresh.Endpoints()...), operator{t, fresh, nil}, "file://"+t.TempDir()
	awaitCurrent(t, to, 2)
	admin.run("backup", "start", target)
	deleted := must(from.Delete(ctx, "precious")).Header.Revision
	awaitCurrent(t, to, deleted)

	line.Cut()
	require.NoError(t, member.Stop(ctx))
	require.NoError(t, os.RemoveAll(member.DataDir))
	require.NoError(t, os.CopyFS(member.DataDir, os.DirFS(image)))
	require.NoError(t, member.Restart(ctx))
	for range 5 {
		must(from.Compact(ctx, must(from.Put(ctx, "other", "v")).Header.Revision))
	}
	line.Mend()
	r := awaitReport(t, to, func(r *kvdpb.StandbyReport) bool { return r.Phase == "diverged" })
	require.Contains(t, r.Comparison.Difference, "the source has lost writes")
	require.Equal(t, deleted, r.Revision)
	require.NoError(t, fresh.Members[0].Stop(ctx))
	require.NoError(t, fresh.Members[0].Restart(ctx))
	admin.fails("has diverged", "standby", "start")
	admin.fails("has diverged", "status")
	require.EqualValues(t, 1, gauge(ctx, t, fresh, "kvd_standby_diverged"))
	require.Len(t, must(to.Get(ctx, "precious", clientv3.WithRev(deleted-1))).Kvs, 1)
	must(kvdpb.NewBackupAdminClient(to.ActiveConnection()).Flush(ctx, &kvdpb.BackupFlushRequest{}))
	admin.run("backup", "restore", target, "--rev", fmt.Sprint(deleted), "-o", filepath.Join(t.TempDir(), "snapshot"))
}

func TestTenantFollowsKvdFromContextWithRenewedCertificates(t *testing.T) {
	t.Parallel()
	ctx, dir := testContext(t), t.TempDir()
	old := start(ctx, t, cluster.Options{Binary: binaries.kvd, ClientTLS: must(cluster.NewCerts(dir))})
	from := testcluster.Client(t, old)
	lease := must(from.Grant(ctx, 600)).ID
	revision := must(from.Put(ctx, "lock", "1", clientv3.WithLease(lease))).Header.Revision
	contexts := writeFile(t, filepath.Join(dir, "contexts.yaml"), fmt.Sprintf(
		"contexts:\n  prod: {endpoints: %[1]q, cacert: ca.crt, cert: client.crt, key: client.key}\n  untrusted: {endpoints: %[1]q}\n", old.Endpoints()[0]))
	host := start(ctx, t, cluster.Options{
		Binary: binaries.kvd, Args: []string{"--standby-contexts-file=" + contexts, "--tenant-domain=" + cluster.TenantDomain, allSlow},
	})
	admin, tenant := operator{t, host, nil}, operator{t, host, []string{"--tenant=a"}}
	admin.run("tenant", "create", "a")
	to := must(host.TenantClient("a", nil))
	defer to.Close()

	_, err := kvdpb.NewStandbyAdminClient(to.ActiveConnection()).Start(ctx, &kvdpb.StandbyStartRequest{Source: &kvdpb.StandbySource{Context: "prod"}})
	require.Equal(t, codes.PermissionDenied, status.Code(err), "a tenant's own root user")
	tenant.fails(`has no context "test"`, "standby", "start", "test")
	tenant.fails("no source is configured", "standby", "start")
	tenant.fails("certificate", "standby", "start", "untrusted")
	tenant.fails("follow no source", "standby", "stop")
	admin.fails("cannot follow itself", "standby", "start", "--from", host.Endpoints()[0])
	admin.run("put", "k", "v")
	admin.fails("has been written to", "standby", "start", "prod")
	tenant.run("standby", "start", "prod")
	awaitCurrent(t, to, revision)
	require.Len(t, must(to.Leases(ctx)).Leases, 1)

	// The source gets a new CA, and all files are replaced in place.
	require.NoError(t, old.StopAll(ctx))
	renewed := must(cluster.NewCerts(dir))
	require.NoError(t, old.Members[0].Start())
	require.NoError(t, old.Members[0].WaitReady(ctx))
	from = testcluster.Dial(t, clientv3.Config{Endpoints: old.Endpoints(), TLS: must(renewed.ClientConfig())})
	awaitCurrent(t, to, must(from.Revoke(ctx, lease)).Header.Revision)
	waitFor(ctx, t, "the lease ends", func() bool { return len(must(to.Leases(ctx)).Leases) == 0 })
	require.Contains(t, tenant.run("standby", "verify"), "All 0 keys")
}

func TestStandbyDoesNotStartWithoutRootAtSource(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	old := start(ctx, t, cluster.Options{Binary: binaries.etcd, Args: []string{"--bcrypt-cost=4"}})
	testcluster.EnableAuth(t, connect(t, old.Endpoints()...), "secret", testcluster.User{Name: "app", Password: "app", Role: "app"})
	for password, reason := range map[string]string{"app": "needs a user with the root role", "wrong": rpctypes.ErrAuthFailed.Error()} {
		fresh := testcluster.New(t, cluster.Options{Args: []string{
			"--standby-of=" + old.Endpoints()[0], "--standby-user=app", "--standby-password-file=" + writeFile(t, filepath.Join(t.TempDir(), "p"), password),
		}})
		require.ErrorContains(t, fresh.StartAll(ctx), reason)
	}
}

// A key must not outlive a restore because its lease had ended at the source when it was copied.
func TestStandbyHasLeasesThatEndedBeforeTheirKeysArrived(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	old, fresh := start(ctx, t, cluster.Options{Binary: binaries.etcd}), start(ctx, t, cluster.Options{Binary: binaries.kvd})
	from, to := connect(t, old.Endpoints()...), connect(t, fresh.Endpoints()...)
	for _, phase := range []string{"copy", "watch"} {
		lease := must(from.Grant(ctx, 600)).ID
		must(from.Put(ctx, "lock", phase, clientv3.WithLease(lease)))
		revision := must(from.Revoke(ctx, lease)).Header.Revision
		granted := make(chan int64, 1)
		spy := testcluster.Dial(t, clientv3.Config{Endpoints: fresh.Endpoints(), DialOptions: spyOnGrants(int64(lease), granted)})
		running := carry(ctx, t, from, spy)
		waitFor(ctx, t, "the standby has the revocation", func() bool { return reached(ctx, to) == revision })
		running.end()
		require.Len(t, granted, 1, phase)
		require.EqualValues(t, 5, <-granted, phase)
	}
}

// spyOnGrants reports the TTL with which a replicator first sends a lease.
func spyOnGrants(id int64, granted chan<- int64) []grpc.DialOption {
	return []grpc.DialOption{grpc.WithChainStreamInterceptor(func(
		ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		stream, err := open(ctx, desc, conn, method, opts...)
		return grantSpy{stream, id, granted}, err
	})}
}

type grantSpy struct {
	grpc.ClientStream
	id      int64
	granted chan<- int64
}

func (s grantSpy) SendMsg(m any) error {
	write, _ := m.(*kvdpb.StandbyWrite)
	for _, l := range write.GetLeases() {
		if l.Id == s.id && len(s.granted) == 0 {
			s.granted <- l.Ttl
		}
	}
	return s.ClientStream.SendMsg(m)
}

func TestStandbyReportsFenceOfKilledCutover(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	old := start(ctx, t, cluster.Options{Binary: binaries.etcd})
	from := connect(t, old.Endpoints()...)
	header := must(from.Put(ctx, "k", "1")).Header
	fresh := start(ctx, t, cluster.Options{Binary: binaries.kvd, Args: []string{"--standby-of=" + old.Endpoints()[0]}})
	to, admin := connect(t, fresh.Endpoints()...), operator{t, fresh, nil}
	awaitCurrent(t, to, header.Revision)

	owner := &fence.Owner{Claim: alarmid.Forward.Claim(header.ClusterId, 1)}
	must(kvdpb.NewStandbyAdminClient(to.ActiveConnection()).Follow(ctx, &kvdpb.StandbyFollow{
		Source: header.ClusterId, Name: old.Endpoints()[0], Feeder: 1, Claim: owner.Claim, RecordsClaims: true,
	}))
	must(owner.Raise(ctx, from))
	admin.run("standby", "start") // as the members do after a timeout
	awaitCurrent(t, to, header.Revision)
	admin.fails("has blocked the source's writes", "standby", "status")
	admin.fails("migrate abort", "status")
	require.NoError(t, owner.Lift(ctx, from))
	waitFor(ctx, t, "the standby is healthy", func() bool { return last(admin.try("standby", "status")) == nil })
}

func TestCutoverBetweenClustersWithEqualIDs(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	old := start(ctx, t, cluster.Options{Binary: binaries.kvd, Token: "chart"})
	fresh := start(ctx, t, cluster.Options{Binary: binaries.kvd, Token: "chart", Args: []string{
		"--standby-of=" + old.Endpoints()[0],
		"--initial-cluster=" + testcluster.InitialCluster(old.Members[0]), "--initial-advertise-peer-urls=" + old.Members[0].PeerURL,
	}})
	from, to := connect(t, old.Endpoints()...), connect(t, fresh.Endpoints()...)
	header := must(from.Put(ctx, "k", "1")).Header
	awaitCurrent(t, to, header.Revision)
	require.Equal(t, header.ClusterId, must(to.Get(ctx, "k")).Header.ClusterId)

	operator{t, fresh, nil}.run("migrate", "switch", "--clients-moved", "--max-pause=1m")
	require.Equal(t, "1", string(must(to.Put(ctx, "k", "2", clientv3.WithPrevKV())).PrevKv.Value))
	require.ErrorIs(t, last(from.Put(ctx, "k", "3")), rpctypes.ErrCorrupt)
}
