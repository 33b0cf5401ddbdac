package migrate

import (
	"bufio"
	"context"
	"encoding/json"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.uber.org/zap"

	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/history"
)

// mover runs the commands of kvctl migrate.
type mover struct {
	t    *testing.T
	ctx  context.Context
	args []string
}

func newMover(ctx context.Context, t *testing.T, from, to *cluster.Cluster, more ...string) *mover {
	return &mover{t: t, ctx: ctx,
		args: append([]string{"--endpoints", strings.Join(to.Endpoints(), ","), "--from", strings.Join(from.Endpoints(), ",")}, more...)}
}

func (m *mover) command(args ...string) *exec.Cmd {
	return exec.CommandContext(m.ctx, binaries.kvctl, append(append([]string{"migrate"}, args...), m.args...)...)
}

// run runs a command that must succeed, and returns what it printed.
func (m *mover) run(args ...string) string {
	m.t.Helper()
	out, err := m.command(args...).CombinedOutput()
	require.NoError(m.t, err, "%s: %s", args, out)
	return string(out)
}

// refused runs a command that must fail.
func (m *mover) refused(args ...string) string {
	m.t.Helper()
	out, err := m.command(args...).CombinedOutput()
	require.Error(m.t, err, "%s: %s", args, out)
	return string(out)
}

// moveNow holds the fields of `migrate status` that the tests check.
type moveNow struct {
	Phase    string `json:"phase"`
	Closed   bool   `json:"source_closed"`
	Behind   int64  `json:"behind"`
	Next     string `json:"next"`
	FedBy    string `json:"fed_by"`
	Compared *struct {
		Keys       int64  `json:"keys"`
		Difference string `json:"difference"`
	} `json:"compared"`
}

func (m *mover) status() (now moveNow) {
	m.t.Helper()
	out, err := m.command("status", "-w", "json").Output()
	require.NoError(m.t, err)
	require.NoError(m.t, json.Unmarshal(out, &now))
	return now
}

// until runs a command with JSON output, and kills it as soon as the output contains a text.
func (m *mover) until(text string, args ...string) {
	m.t.Helper()
	cmd := m.command(append(args, "-w", "json")...)
	out, err := cmd.StdoutPipe()
	require.NoError(m.t, err)
	var errs strings.Builder
	cmd.Stderr = &errs
	require.NoError(m.t, cmd.Start())
	lines := bufio.NewScanner(out)
	found := false
	for !found && lines.Scan() {
		found = strings.Contains(lines.Text(), text)
	}
	_ = cmd.Process.Kill()
	_ = cmd.Wait()
	require.True(m.t, found, "%s never said %q: %s", args, text, errs.String())
}

// as returns a client that is logged in as a user.
func as(t *testing.T, c *cluster.Cluster, user string) *clientv3.Client {
	t.Helper()
	name, password, _ := strings.Cut(user, ":")
	client, err := clientv3.New(clientv3.Config{Endpoints: c.Endpoints(), Username: name, Password: password, Logger: zap.NewNop()})
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// kvctl migrates an etcd with users. Each command is killed or aborted once.
func TestMigrateCommandsResumeAfterKillOrAbort(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	old := start(ctx, t, cluster.Options{Binary: binaries.etcd})
	fresh := start(ctx, t, cluster.Options{Binary: binaries.kvd, Members: 3})
	plain := connect(t, old.Endpoints()...)
	for _, err := range []error{
		last(plain.UserAdd(ctx, "root", "secret")), last(plain.UserGrantRole(ctx, "root", "root")),
		last(plain.RoleAdd(ctx, "reader")), last(plain.RoleGrantPermission(ctx, "reader", "app/", "app0", clientv3.PermissionType(clientv3.PermRead))),
		last(plain.AuthEnable(ctx)),
	} {
		require.NoError(t, err)
	}
	from := as(t, old, "root:secret")
	held, err := from.Grant(ctx, 300)
	require.NoError(t, err)
	_, err = from.Put(ctx, "app/lock", "mine", clientv3.WithLease(held.ID))
	require.NoError(t, err)
	forgotten, err := from.Grant(ctx, 300)
	require.NoError(t, err)
	stop := writer(ctx, from, "app")

	m := newMover(ctx, t, old, fresh, "--from-user", "root:secret")
	require.Contains(t, m.run("check"), "No blockers found")
	require.Equal(t, "none", m.status().Phase)
	require.Contains(t, m.refused("switch"), "kvctl migrate start")
	m.until(`"following"`, "start")
	require.Equal(t, "following", m.status().Phase)

	// Change and compact the source while replication is stopped. The next run of kvctl migrate
	// start must catch up.
	_, err = from.UserAdd(ctx, "alice", "wonder")
	require.NoError(t, err)
	_, err = from.UserGrantRole(ctx, "alice", "reader")
	require.NoError(t, err)
	_, err = from.Revoke(ctx, forgotten.ID)
	require.NoError(t, err)
	late, err := from.Grant(ctx, 200)
	require.NoError(t, err)
	put, err := from.Put(ctx, "app/late", "v", clientv3.WithLease(late.ID))
	require.NoError(t, err)
	_, err = from.Compact(ctx, put.Header.Revision)
	require.NoError(t, err)
	feeding := m.command("start")
	require.NoError(t, feeding.Start())
	fed := make(chan error, 1)
	go func() { fed <- feeding.Wait() }()
	to := as(t, fresh, "root:secret")
	waitFor(ctx, t, "the standby has what came last", func() bool { return reached(ctx, to) >= put.Header.Revision })
	_, err = to.Put(ctx, "app/x", "v")
	require.ErrorContains(t, err, old.Endpoints()[0], "the refusal names the source")
	require.Contains(t, m.run("verify", "--once"), "are the same")
	var now moveNow
	waitFor(ctx, t, "the standby has caught up after the copy", func() bool {
		now = m.status()
		return !strings.Contains(now.Next, "catch up")
	})
	require.NotNil(t, now.Compared)
	require.Empty(t, now.Compared.Difference)
	require.Equal(t, "kvctl migrate switch", now.Next)
	require.NotEmpty(t, now.FedBy)
	well, err := exec.CommandContext(ctx, binaries.kvctl, "--endpoints", fresh.Endpoints()[0], "--user", "root:secret", "status").CombinedOutput()
	require.NoError(t, err, "%s", well)
	require.Contains(t, string(well), "Standby  of "+old.Endpoints()[0])

	require.Regexp(t, `it has leases.*\nnext: .*--clients-moved`, m.refused("switch"))
	require.False(t, m.status().Closed)

	// A cutover that is killed during the pause leaves the source fenced, until it is aborted.
	m.until(`"stopping"`, "switch", "--clients-moved")
	require.NoError(t, <-fed, "another command has fed the standby, which is no failure")
	m.run("abort")
	require.False(t, m.status().Closed)
	_, err = from.Put(ctx, "app/again", "v")
	require.NoError(t, err)

	cutover := time.Now()
	out := m.run("switch", "--clients-moved")
	require.Contains(t, out, "has taken the source's place")
	t.Log(out)
	require.Positive(t, stop())
	_, err = from.Put(ctx, "app/x", "v")
	require.ErrorIs(t, err, rpctypes.ErrCorrupt)
	require.Equal(t, "switched", m.status().Phase)
	require.Contains(t, m.run("switch"), "took the source's place", "asked for again it is done")
	require.Contains(t, m.refused("abort"), "kvctl migrate back")

	end, err := from.Get(ctx, "app/", clientv3.WithPrefix())
	require.NoError(t, err)
	there, err := as(t, fresh, "alice:wonder").Get(ctx, "app/", clientv3.WithPrefix())
	require.NoError(t, err)
	require.Equal(t, end.Kvs, there.Kvs)
	next, err := to.Put(ctx, "app/new", "v")
	require.NoError(t, err)
	require.Equal(t, end.Header.Revision+1, next.Header.Revision)
	for _, lease := range []*clientv3.LeaseGrantResponse{held, late} {
		left, err := to.TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys())
		require.NoError(t, err)
		require.Len(t, left.Keys, 1)
		require.GreaterOrEqual(t, left.TTL, testutil.TTLLeft(lease.TTL, cutover), "the cutover restarts the lease")
	}
}

// last returns the error of a call and drops its result.
func last[T any](_ T, err error) error { return err }

// A kvd source is migrated like an etcd, and expires no leases while it is fenced.
func TestMigrationFromKvdKeepsLeasesAliveDuringCutover(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	old := start(ctx, t, cluster.Options{Binary: binaries.kvd})
	fresh := start(ctx, t, cluster.Options{Binary: binaries.kvd})
	from, to := connect(t, old.Endpoints()...), connect(t, fresh.Endpoints()...)
	short, err := from.Grant(ctx, 5)
	require.NoError(t, err)
	_, err = from.Put(ctx, "short", "v", clientv3.WithLease(short.ID))
	require.NoError(t, err)
	keeping, drop := context.WithCancel(ctx)
	alive, err := from.KeepAlive(keeping, short.ID)
	require.NoError(t, err)
	go func() {
		for range alive {
			continue // the keep-alive responses must be drained
		}
	}()
	stop := writer(ctx, from, "steady")
	m := newMover(ctx, t, old, fresh)
	must(old.Kvctl(ctx, binaries.kvctl, "cluster", "settings", "set", "history-seconds", "7200"))
	checked := m.run("check")
	require.Contains(t, checked, "the pause is longer")
	require.Contains(t, checked, "cluster settings (history-seconds)")
	m.until(`"following"`, "start")
	watched := from.Watch(ctx, "unchanged")
	observed := must(v3electionpb.NewElectionClient(from.ActiveConnection()).Observe(ctx, &v3electionpb.LeaderRequest{Name: []byte("election")}))
	turned := make(chan string, 1)
	go func() {
		out, err := m.command("switch").CombinedOutput()
		turned <- string(out)
		if err != nil {
			t.Errorf("switch: %v", err)
		}
	}()
	waitFor(ctx, t, "the source is closed", func() bool {
		_, err := from.Put(ctx, "x", "v")
		return err != nil
	})
	_, err = from.KeepAliveOnce(ctx, short.ID)
	require.NoError(t, err, "leases survive the pause")
	drop()
	out := <-turned
	require.Contains(t, out, "has taken the source's place")
	require.Contains(t, out, "Not copied: cluster settings")
	require.NotContains(t, out, "still serves reads")
	_, err = from.KeepAliveOnce(ctx, short.ID)
	require.ErrorContains(t, err, "has been migrated", "the lease expires in the new cluster")
	stop()
	ended, late := <-watched, <-from.Watch(ctx, "unchanged")
	for name, err := range map[string]error{
		"watch": ended.Err(), "new watch": late.Err(), "observe": last(observed.Recv()),
		"get": last(from.Get(ctx, "short")), "future get": last(from.Get(ctx, "short", clientv3.WithRev(1<<40))),
		"txn":   last(from.Txn(ctx).Then(clientv3.OpGet("short")).Commit()),
		"lease": last(from.TimeToLive(ctx, short.ID)), "leases": last(from.Leases(ctx)),
		"keep-alive of an unknown lease": last(from.KeepAliveOnce(ctx, short.ID+1)),
	} {
		require.ErrorContains(t, err, "has been migrated", name)
	}
	must(old.Kvctl(ctx, binaries.kvctl, "snapshot", "save", filepath.Join(t.TempDir(), "snapshot")))
	require.True(t, m.status().Closed)
	require.Contains(t, m.refused("check"), "is already complete")
	end, err := from.Get(ctx, "short", clientv3.WithSerializable())
	require.NoError(t, err)
	require.Len(t, end.Kvs, 1, "its lease stands still")
	requireSameKeys(ctx, t, from, to, end.Header.Revision)
	put, err := to.Put(ctx, "new", "v")
	require.NoError(t, err)
	require.Greater(t, put.Header.Revision, end.Header.Revision)
	waitFor(ctx, t, "the lease that nobody keeps alive ends", func() bool {
		got, err := to.Get(ctx, "short")
		return err == nil && len(got.Kvs) == 0
	})
	require.Len(t, clusterStatus(ctx, from).Problems, 1, "both alarms are one fence")
	require.NoError(t, anyOwner().Lift(ctx, from))
	require.Empty(t, must(from.AlarmList(ctx)).Alarms)
	must(from.Get(ctx, "short"))
}

// Without a proxy or a confirmation, only an etcd without clients can be replaced.
func TestCutoverFromEtcdRefusesWhileItHasClients(t *testing.T) {
	t.Parallel()
	var cases sync.WaitGroup // the cases mostly wait, so they share one parallel slot
	for sign, use := range map[string]func(context.Context, *clientv3.Client){
		"it has watches": func(ctx context.Context, c *clientv3.Client) { <-c.Watch(ctx, "unchanged") },
		"it gets requests": func(ctx context.Context, c *clientv3.Client) {
			for range timeutil.Every(ctx, time.Second) {
				_, _ = c.Get(ctx, "k")
			}
		},
		"idle": nil,
	} {
		cases.Go(func() {
			t.Run(sign, func(t *testing.T) {
				ctx := testContext(t)
				old, fresh := start(ctx, t, cluster.Options{Binary: binaries.etcd}), start(ctx, t, cluster.Options{Binary: binaries.kvd})
				from, m := connect(t, old.Endpoints()...), newMover(ctx, t, old, fresh)
				must(from.Put(ctx, "k", "v"))
				m.until(`"following"`, "start")
				if use == nil {
					m.run("switch")
					return
				}
				go use(ctx, from)
				require.Contains(t, m.refused("switch"), sign)
				must(from.Put(ctx, "k", "v"))
			})
		})
	}
	cases.Wait()
}

// Clients behind a proxy keep working during a migration. They get no errors, keep their locks, and
// see a history that is consistent with a single cluster.
func TestClientsBehindProxySeeNoErrorsDuringMigration(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	old := start(ctx, t, cluster.Options{Binary: binaries.etcd})
	fresh := start(ctx, t, cluster.Options{Binary: binaries.kvd})
	from, to := connect(t, old.Endpoints()...), connect(t, fresh.Endpoints()...)
	url := startProxy(t, old.Endpoints(), fresh.Endpoints())
	tr := &traffic{recorder: history.NewRecorder(), stop: make(chan struct{})}
	watch := tr.recorder.Watch(ctx, connect(t, url), 100, "watcher", history.WatchRequest{Key: "\x00", End: "\x00", Revision: 1, PrevKV: true})
	for i := range 4 {
		tr.start(i, "client", connect(t, url))
	}
	working := func(n int64) {
		t.Helper()
		goal := tr.responded.Load() + n
		waitFor(ctx, t, "clients work", func() bool { return tr.responded.Load() >= goal })
	}
	holder, held := tr.lock(ctx, t, 1001, url)
	require.NoError(t, held.Lock(ctx))
	carry(ctx, t, from, to)
	waitFor(ctx, t, "the copy is whole", func() bool { return reached(ctx, to) > 1 })
	working(200)
	turned, err := open(t, from, to).Switch(ctx, migrateclient.Turn{Client: from, MaxPause: 20 * time.Second})
	require.NoError(t, err)
	working(300)
	close(tr.stop)
	tr.wg.Wait()
	tr.failed.Range(func(who, err any) bool {
		t.Errorf("%v: %v", who, err)
		return true
	})
	select {
	case <-holder.Done():
		t.Fatal("the lease of the lock has ended")
	default:
	}
	require.NoError(t, held.Unlock(ctx))

	end, err := to.Get(ctx, "key/")
	require.NoError(t, err)
	require.Greater(t, end.Header.Revision, turned.Revision+50)
	waitFor(ctx, t, "the watch tells all", func() bool { return watch.Position() >= end.Header.Revision })
	require.False(t, watch.Ended())
	log, err := history.NewLog([]*history.Watch{watch.Snapshot()})
	require.NoError(t, err)
	judged, err := history.Check(tr.recorder.Operations(), tr.recorder.Leases(), log)
	require.NoError(t, err)
	t.Logf("a pause of %v, and %+v", turned.Pause.Round(time.Millisecond), judged)
}
