package adopt

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/feature/adopt/etcddir"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

func (c *cluster) awaitLog(m *member, text string) {
	c.Helper()
	testcluster.Eventually(c, func(context.Context) error {
		if log := must(os.ReadFile(m.log))(c.T); !strings.Contains(string(log), text) {
			return fmt.Errorf("%s has not logged %q", m.name, text)
		}
		return nil
	})
}

func (c *cluster) kvctlAdopt(args ...string) (string, error) {
	out, err := exec.CommandContext(testcluster.Context(c), testcluster.Kvctl.Path(c), append([]string{"adopt"}, args...)...).CombinedOutput()
	return string(out), err
}

func TestOperatorsFilesAreAnObstacle(t *testing.T) {
	t.Parallel()
	c := startEtcd(t, "3.6", layout{members: 1})
	c.signal(syscall.SIGKILL, c.members...)
	require.NoError(t, os.WriteFile(filepath.Join(c.members[0].dir, "data", "backup"), []byte("mine"), 0o600))
	c.requireRefusal("kvd needs that name")
}

func TestCopyCannotDeleteTheLogOfARunningMember(t *testing.T) {
	t.Parallel()
	c := startEtcd(t, "3.6", layout{members: 1, walDir: true})
	m := c.members[0]
	c.signal(syscall.SIGKILL, m)
	c.runKvd(m)
	c.serving(m)
	c.signal(syscall.SIGTERM, m)

	// The member now runs on a copy of its data directory, with the same log.
	original, copied := filepath.Join(m.dir, "data"), filepath.Join(c.copyOf(m).dir, "data")
	c.run(m, testcluster.Kvd.Path(c), "--data-dir="+copied)
	c.serving(m)
	for _, command := range [][]string{{"undo", "--force", original}, {"finish", original}} {
		out, err := c.kvctlAdopt(command...)
		require.Error(t, err)
		require.Contains(t, out, "in use by another process")
	}
	c.signal(syscall.SIGTERM, m)
	out, err := c.kvctlAdopt("undo", "--force", copied)
	require.Error(t, err)
	require.Contains(t, out, "copied or moved")

	must(c.kvctlAdopt("undo", "--force", original))(t)
	c.requireCheck("")
	c.runKvd(m)
	c.serving(m)
	// Only the data that the undo has set aside remains, in the data and WAL directories.
	out = must(c.kvctlAdopt("finish", original))(t)
	require.Equal(t, 2, strings.Count(out, "Kept"), out)
	require.Equal(t, 2, strings.Count(out, "from an undone conversion"), out)
	require.Empty(t, must(filepath.Glob(filepath.Join(c.paths(m).WAL, "*.wal")))(t))
}

func TestEmptyDirectoriesDoNotReplaceEtcd(t *testing.T) {
	t.Parallel()
	c := startEtcd(t, "3.6", layout{members: 3})
	first, unmounted := c.members[0], c.members[1:]
	c.signal(syscall.SIGKILL, unmounted...)
	for _, m := range unmounted {
		m.dir = t.TempDir()
	}
	c.runKvd(unmounted...)
	await := func(text string) {
		for _, m := range unmounted {
			c.awaitLog(m, text)
		}
	}
	await("m0 (still runs etcd)")
	c.signal(syscall.SIGKILL, first)
	await("m0 (unreachable")
	c.runKvd(first)
	await("m0 (waits to convert")
	c.awaitLog(first, "m1 (has an empty data directory")
	for _, m := range unmounted {
		require.NoFileExists(t, filepath.Join(m.dir, "data", "kvd.json"))
	}

	// Without etcd's data on any member, the cluster is new.
	c.signal(syscall.SIGKILL, first)
	first.dir = t.TempDir()
	c.runKvd(first)
	for _, m := range c.members {
		c.serving(m)
	}
}

func TestUndoneMemberExplainsWhyItWaits(t *testing.T) {
	t.Parallel()
	c := startEtcd(t, "3.6", layout{members: 3})
	c.signal(syscall.SIGKILL, c.members...)
	c.runKvd(c.members...)
	for _, m := range c.members {
		must(c.serving(m).Put(testcluster.Context(t), "key", ""))(t)
	}
	undone := c.members[0]
	c.signal(syscall.SIGTERM, undone)
	must(c.kvctlAdopt("undo", "--force", filepath.Join(undone.dir, "data")))(t)
	c.runKvd(undone)
	c.awaitLog(undone, "which has run kvd before: if this member was undone")
}

// requireUnfencedExit waits until a member has exited for a reason, and checks that no member is
// fenced.
func (c *cluster) requireUnfencedExit(m *member, reason string) {
	c.Helper()
	c.awaitLog(m, reason)
	select {
	case <-m.exited:
	case <-testcluster.Context(c).Done():
		c.Fatalf("%s does not exit", m.name)
	}
	for _, m := range c.members {
		require.DirExists(c, c.paths(m).Member)
		require.NoDirExists(c, filepath.Join(m.dir, "data", "adoption"))
	}
}

func TestDoubtfulDenialStopsTheConversionBeforeTheFence(t *testing.T) {
	t.Parallel()
	c := startEtcd(t, "3.7", layout{members: 1, flags: lagging})
	c.startWorkload().stop()
	m := c.members[0]
	_, err := c.client("app").Txn(testcluster.Context(t)).Then(clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpPut("denied", "")}, nil)).Commit()
	require.ErrorIs(t, err, rpctypes.ErrPermissionDenied)
	c.signal(syscall.SIGKILL, m)
	c.runKvd(m)
	c.requireUnfencedExit(m, "cannot tell whether etcd accepted a request")

	c.runEtcd(m)
	must(c.serving(m).Put(testcluster.Context(t), "key", ""))(t)
	c.signal(syscall.SIGTERM, m)
	c.runKvd(m)
	c.serving(m)
}

func TestZeroedSectorLosesNoWrite(t *testing.T) {
	t.Parallel()
	// With two members, both have every acknowledged write.
	c := startEtcd(t, "3.6", layout{members: 2, flags: lagging})
	ctx, value := testcluster.Context(t), strings.Repeat("zeroed", 1000)
	must(c.client("").Put(ctx, "first", value))(t)
	must(c.client("").Put(ctx, "second", ""))(t)
	c.signal(syscall.SIGKILL, c.members...)
	damage := func(m *member) {
		file := must(filepath.Glob(filepath.Join(c.paths(m).Member, "wal", "*.wal")))(t)[0]
		content := must(os.ReadFile(file))(t)
		clear(content[bytes.Index(content, []byte(value)):][:2048])
		require.NoError(t, os.WriteFile(file, content, 0o600))
	}
	damage(c.members[0])
	intact := c.copyOf(c.members[1])
	damage(c.members[1])
	c.runKvd(c.members...)
	source := c.members[0]
	if must(etcddir.Inspect(ctx, c.paths(intact)))(t).MemberID > must(etcddir.Inspect(ctx, c.paths(source)))(t).MemberID {
		source = c.members[1]
	}
	c.requireUnfencedExit(source, "no other member can supply")

	for _, m := range c.members {
		if m != source {
			c.signal(syscall.SIGKILL, m)
		}
	}
	c.members[1] = intact
	c.runKvd(c.members...)
	require.EqualValues(t, 2, must(c.serving(c.members[0]).Get(ctx, "first", clientv3.WithRange("second0")))(t).Count)
}
