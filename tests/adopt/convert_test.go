package adopt

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/feature/adopt/etcddir"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// lagging keeps etcd from committing its database, so that the replay has work to do.
var lagging = []string{"--backend-batch-interval=1h"}

// workload writes as a user with limited permissions, and records what was acknowledged.
type workload struct {
	compacted int64
	// stop ends the requests.
	stop func()
	mu   sync.Mutex
	// acknowledged holds the revision of each key that is written only once.
	acknowledged map[string]int64
}

// startWorkload enables authentication, and returns once the writers have made some progress.
func (c *cluster) startWorkload() *workload {
	testcluster.EnableAuth(c, c.client(""), "root",
		testcluster.User{Name: "app", Password: "app", Role: "writer", ReadWrite: [2]string{"app/", "app0"}})
	root, app := c.client("root"), c.client("app")
	ctx, cancel := context.WithCancel(c.Context())
	var writers sync.WaitGroup
	w := &workload{acknowledged: map[string]int64{}, stop: func() { cancel(); writers.Wait() }}
	c.Cleanup(w.stop)
	for i := range 3 {
		w.compacted = must(root.Put(ctx, "compacted", fmt.Sprint(i)))(c.T).Header.Revision
	}
	must(root.Compact(ctx, w.compacted, clientv3.WithCompactPhysical()))(c.T)
	must(root.UserAdd(ctx, "late", "late"))(c.T)
	for writer := range 3 {
		writers.Go(func() {
			pace := time.NewTicker(20 * time.Millisecond)
			defer pace.Stop()
			for i := 0; ctx.Err() == nil; i++ {
				w.round(ctx, app, fmt.Sprintf("app/%d/%d", writer, i), i)
				<-pace.C
			}
		})
	}
	testcluster.Eventually(c, func(context.Context) error {
		w.mu.Lock()
		defer w.mu.Unlock()
		if len(w.acknowledged) < 30 {
			return fmt.Errorf("only %d writes", len(w.acknowledged))
		}
		return nil
	})
	return w
}

// round ignores errors: some requests must fail, and any may fail while the members stop.
func (w *workload) round(ctx context.Context, app *clientv3.Client, key string, i int) {
	if lease, err := app.Grant(ctx, 3600); err == nil {
		_, _ = app.Put(ctx, key+"/leased", "", clientv3.WithLease(lease.ID))
		if i%4 == 1 {
			_, _ = app.Revoke(ctx, lease.ID)
		}
	}
	_, _ = app.Put(ctx, "denied", key)
	_, _ = app.Put(ctx, key+"/failed", "", clientv3.WithLease(1))
	_, _ = app.Txn(ctx).If(clientv3.Compare(clientv3.Version("app/toggle"), ">", 3)).
		Then(clientv3.OpDelete("app/toggle")).Else(clientv3.OpPut("app/toggle", key), clientv3.OpPut("app/last", key)).Commit()
	w.put(ctx, app, key)
}

func (w *workload) put(ctx context.Context, cli *clientv3.Client, key string) bool {
	put, err := cli.Put(ctx, key, "once")
	if err == nil {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.acknowledged[key] = put.Header.Revision
	}
	return err == nil
}

// convertAndCompare converts a stopped cluster, and compares it with etcd on copies of the files.
func (c *cluster) convertAndCompare(w *workload) {
	w.stop()
	infos := map[*member]*etcddir.Info{}
	for _, m := range c.members {
		infos[m] = must(etcddir.Inspect(c.Context(), c.paths(m)))(c.T)
	}
	// A bare quorum needs every vote, so the restarted etcd elects a member with the newest log.
	quorum := slices.SortedFunc(slices.Values(c.members), func(a, b *member) int {
		return cmp.Or(cmp.Compare(infos[b].LastTerm, infos[a].LastTerm), cmp.Compare(infos[b].LastIndex, infos[a].LastIndex))
	})[:len(c.members)/2+1]
	source := quorum[0]
	files := hashes(c.T, c.paths(source).Member)
	for i, m := range quorum {
		quorum[i] = c.copyOf(m)
	}
	c.runEtcd(quorum...)
	want := readState(c.T, c.serving(quorum[0]), w.compacted)
	c.signal(syscall.SIGKILL, quorum...)

	c.runKvd(c.members...)
	for _, m := range c.members {
		cli := c.serving(m)
		header := must(cli.Status(testcluster.Context(c), m.clientURL))(c.T).Header
		require.Equal(c, infos[m].MemberID, header.MemberId)
		require.GreaterOrEqual(c, header.RaftTerm, infos[m].Term)
	}
	got := readState(c.T, c.client("root"), w.compacted)
	for key, revision := range w.acknowledged {
		require.Contains(c, got.Keys, fmt.Sprintf("%s=once created %d, modified %[2]d, version 1, lease 0", key, revision))
	}
	require.Equal(c, want, got)
	require.Equal(c, files, hashes(c.T, filepath.Join(source.dir, "data", "etcd-member")), "etcd's files must not change")

	app := c.client("app")
	require.Greater(c, must(app.Put(testcluster.Context(c), "app/converted", ""))(c.T).Header.Revision, want.Revision)
	_, err := app.Put(testcluster.Context(c), "denied", "")
	require.ErrorContains(c, err, "permission denied")
}

func TestOneMemberKilledUnderLoad(t *testing.T) {
	eachRelease(t, func(t *testing.T, release string) {
		c := startEtcd(t, release, layout{members: 1, walDir: true, flags: lagging})
		w := c.startWorkload()
		c.signal(syscall.SIGKILL, c.members...)
		c.convertAndCompare(w)
	})
}

// The first member falls behind. Frequent snapshots make etcd 3.4 and 3.5 keep the members in
// their v2 store.
func TestThreeMembersStoppedUnderLoad(t *testing.T) {
	eachRelease(t, func(t *testing.T, release string) {
		c := startEtcd(t, release, layout{members: 3, tls: true, walDir: true, flags: []string{"--snapshot-count=40"}})
		w := c.startWorkload()
		c.signal(syscall.SIGTERM, c.members[0])
		require.True(t, w.put(testcluster.Context(t), c.serving(c.members[1]), "without the first member"))
		c.signal(syscall.SIGTERM, c.members[1:]...)
		c.convertAndCompare(w)
	})
}

func TestFiveMembersKilledUnderLoad(t *testing.T) {
	t.Parallel()
	c := startEtcd(t, "3.6", layout{members: 5})
	w := c.startWorkload()
	c.signal(syscall.SIGKILL, c.members...)
	c.convertAndCompare(w)
}

// etcd stores a commit index only together with later entries, so the last write is above it.
// With a third member, a slow follower could receive both at once.
func TestAcknowledgedWriteAboveTheCommitIndex(t *testing.T) {
	eachRelease(t, func(t *testing.T, release string) {
		c := startEtcd(t, release, layout{members: 2, flags: lagging})
		w := c.startWorkload()
		w.stop()
		require.True(t, w.put(testcluster.Context(t), c.client("root"), "last"))
		c.signal(syscall.SIGKILL, c.members...)
		var commit, last uint64
		for _, m := range c.members {
			stored := must(wal.Verify(zap.NewNop(), filepath.Join(c.paths(m).Member, "wal"), &walpb.Snapshot{}))(t)
			commit, last = max(commit, stored.GetCommit()), max(last, must(etcddir.Inspect(t.Context(), c.paths(m)))(t).LastIndex)
		}
		require.Less(t, commit, last)
		c.convertAndCompare(w)
	})
}

func TestConversionDoesNotWaitForRemovedMember(t *testing.T) {
	eachRelease(t, func(t *testing.T, release string) {
		c := startEtcd(t, release, layout{members: 3, flags: []string{"--strict-reconfig-check=false"}})
		w := c.startWorkload()
		ctx, dead := testcluster.Context(t), c.members[2]
		id := must(etcddir.Inspect(ctx, c.paths(dead)))(t).MemberID
		c.signal(syscall.SIGKILL, dead)
		c.members = c.members[:2]
		root := c.serving(c.members[0])
		must(root.MemberRemove(ctx, id))(t)
		testcluster.Eventually(t, func(ctx context.Context) error {
			if _, err := root.Put(ctx, "removed", ""); err != nil {
				return err
			}
			for _, m := range c.members {
				if voters := must(etcddir.Inspect(ctx, c.paths(m)))(t).Voters; len(voters) != 2 {
					return fmt.Errorf("%s has the voters %v", m.name, voters)
				}
			}
			return nil
		})
		c.signal(syscall.SIGKILL, c.members...)
		c.convertAndCompare(w)
	})
}

// A restored member has a log that begins with a snapshot, and a database from another cluster.
func TestMemberRestoredFromSnapshot(t *testing.T) {
	eachRelease(t, func(t *testing.T, release string) {
		c := startEtcd(t, release, layout{members: 1})
		w, m := c.startWorkload(), c.members[0]
		w.stop()
		stream := must(c.client("root").Snapshot(testcluster.Context(t)))(t)
		defer stream.Close()
		file := filepath.Join(t.TempDir(), "snapshot")
		require.NoError(t, os.WriteFile(file, must(io.ReadAll(stream))(t), 0o600))
		c.signal(syscall.SIGKILL, m)

		m.dir = t.TempDir()
		out, err := exec.Command(c.tool, "snapshot", "restore", file, "--name="+m.name,
			"--data-dir="+filepath.Join(m.dir, "data"), "--initial-cluster="+m.name+"="+m.peerURL, "--initial-advertise-peer-urls="+m.peerURL,
			"--initial-cluster-token=restored").CombinedOutput()
		require.NoError(t, err, "%s", out)
		c.runEtcd(m)
		require.True(t, w.put(testcluster.Context(t), c.serving(m), "restored"))
		c.requireCheck("")
		c.signal(syscall.SIGTERM, m)
		c.convertAndCompare(w)
	})
}

func TestWatchAndLockSurvive(t *testing.T) {
	t.Parallel()
	c := startEtcd(t, "3.5", layout{members: 3})
	ctx, cli := testcluster.Context(t), c.client("")
	session := must(concurrency.NewSession(cli, concurrency.WithTTL(600), concurrency.WithContext(ctx)))(t)
	defer session.Orphan()
	lock := concurrency.NewMutex(session, "lock")
	require.NoError(t, lock.Lock(ctx))
	events := cli.Watch(ctx, "watched", clientv3.WithRev(must(cli.Put(ctx, "watched", "etcd"))(t).Header.Revision))

	c.signal(syscall.SIGTERM, c.members[0])
	c.runKvd(c.members[0])
	must(c.serving(c.members[1]).Put(ctx, "watched", "waiting"))(t)
	c.signal(syscall.SIGTERM, c.members[1:]...)
	c.runKvd(c.members[1:]...)

	other := c.serving(c.members[0])
	require.True(t, must(other.Txn(ctx).If(lock.IsOwner()).Then(clientv3.OpPut("watched", "kvd")).Commit())(t).Succeeded)
	must(cli.KeepAliveOnce(ctx, session.Lease()))(t)
	var values []string
	for batch := range events {
		require.NoError(t, batch.Err())
		for _, e := range batch.Events {
			values = append(values, string(e.Kv.Value))
		}
		if slices.Contains(values, "kvd") {
			break
		}
	}
	require.Equal(t, "etcd waiting kvd", strings.Join(values, " "))
}
