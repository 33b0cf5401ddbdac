package migrate

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// putAndDelete returns the revision of the put.
func (u *undoTarget) putAndDelete(key, value string) int64 {
	revision := u.commit(clientv3.OpPut(key, value))
	u.commit(clientv3.OpDelete(key))
	return revision
}

func (u *undoTarget) requireValue(key, value string) {
	u.t.Helper()
	require.Contains(u.t, u.state(key)[key], value+", ")
}

func TestUndoFindsDeletionAfterEndOfHistory(t *testing.T) {
	for _, release := range testcluster.EtcdReleases {
		t.Run(release, func(t *testing.T) {
			t.Parallel()
			etcd, _ := testcluster.EtcdRelease(t, release)
			u := newUndoTarget(testContext(t), t, cluster.Options{Binary: etcd}).guard(nil)
			backup, standby := u.backUp(), u.from
			u.commit(clientv3.OpPut("same", "1"))
			u.putAndDelete("quiet", "first")
			old := u.putAndDelete("key", "old")
			u.awaitBackup(backup)
			u.awaitCommand(u.standbyFlags, "standby", "stop")
			for i, from := range [][]string{{"--from", backup}, standby} {
				u.from = from
				u.putAndDelete("key", fmt.Sprint("new", i))
				u.undo("key")
				u.requireValue("key", fmt.Sprint("new", i))
			}
			u.undo("quiet")
			u.requireValue("quiet", "first")

			u.commit(clientv3.OpDelete("key"))
			compacted := u.commit(clientv3.OpPut("other", "1"))
			must(u.Compact(u.ctx, compacted))
			advice := fmt.Sprintf("add --to-rev %d --deleted-only", old)
			for _, u.from = range [][]string{{"--from", backup}, standby} {
				u.refuses(advice, "key")
			}
			u.awaitCommand(u.standbyFlags, "standby", "start")
			awaitCurrent(t, u.copied, compacted)
			u.refuses(advice, "key") // the standby has lost the revisions
			u.undo("key --to-rev %d --deleted-only", old)
			u.requireValue("key", "old")
		})
	}
}

func TestUndoInKvdRejectsBackupThatLacksLastDeletion(t *testing.T) {
	t.Parallel()
	u := newUndoTarget(testContext(t), t, cluster.Options{Binary: binaries.kvd})
	u.standbyFlags = u.flags
	backup := u.backUp()
	u.putAndDelete("key", "old")
	u.awaitBackup(backup)
	u.awaitCommand(u.flags, "backup", "stop")
	u.putAndDelete("key", "new")
	u.from = []string{"--from", backup}
	u.refuses("omit --from", "key")
}

func TestUndoFindsDeletionOfLargeValue(t *testing.T) {
	t.Parallel()
	u := newUndoTarget(testContext(t), t, cluster.Options{Binary: binaries.etcd, Args: []string{"--max-request-bytes=6000000"}}).guard(nil)
	u.Client = testcluster.Dial(t, clientv3.Config{Endpoints: u.cluster.Endpoints(), MaxCallSendMsgSize: 6 << 20})
	u.putAndDelete("key", strings.Repeat("v", 5_000_000))
	u.undo("key")
	require.Contains(t, u.state("key")["key"], "5000000 bytes")
}

func TestUndoIntoEtcdUntilTimeInBackup(t *testing.T) {
	t.Parallel()
	u := newUndoTarget(testContext(t), t, cluster.Options{Binary: binaries.etcd}).guard(nil)
	backup := u.backUp()
	to := u.commit(clientv3.OpPut("app/a", "good"), clientv3.OpPut("app/b", "good"))
	u.commit(clientv3.OpDelete("app/", clientv3.WithPrefix()))
	u.awaitBackup(backup)
	until := nextSecond(t)
	nextSecond(t)
	u.commit(clientv3.OpPut("app/b", "newer"), clientv3.OpPut("app/c", "newer"))
	u.compact()
	u.awaitBackup(backup)
	u.from = []string{"--from", backup}
	u.undo("app/ --prefix --to-rev %d --until %s", to, until)
	for key, value := range map[string]string{"app/a": "good", "app/b": "newer", "app/c": "newer"} {
		u.requireValue(key, value)
	}
}

func TestUserWithoutRootUndoesDeletionInEtcd(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	u := newUndoTarget(ctx, t, cluster.Options{Binary: binaries.etcd, Args: []string{"--bcrypt-cost=4"}})
	own := [2]string{"/app/", "/app0"}
	testcluster.EnableAuth(t, u.Client, "secret", testcluster.User{Name: "app", Password: "app", Role: "app", ReadWrite: own})
	u.Client = testcluster.As(t, u.cluster, "root", "secret")
	u.commit(clientv3.OpPut("/app/same", "1"))
	u.putAndDelete("/app/a/key", "old")
	standby := start(ctx, t, cluster.Options{Binary: binaries.kvd, Args: []string{
		"--standby-of=" + u.cluster.Endpoints()[0], "--standby-user=root", "--standby-password-file=" + writeFile(t, filepath.Join(t.TempDir(), "p"), "secret"),
	}})
	u.awaitCommand([]string{"--endpoints", standby.Endpoints()[0], "--user=root:secret"}, "standby", "status")
	address := strings.TrimPrefix(standby.Endpoints()[0], "http://")
	require.NotContains(t, u.refuses("must not contain a user", "/app/a/key --from http://app:hidden@%s", address), "hidden")
	u.undo("/app/a/key --user app:app --standby-user app:app --from %s", address)
	u.requireValue("/app/a/key", "old")
}
