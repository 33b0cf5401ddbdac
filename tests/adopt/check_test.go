package adopt

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// kvd runs kvd with the first member's flags until it exits.
func (c *cluster) kvd(command ...string) (string, error) {
	args := slices.Concat(command, c.args(c.members[0]), []string{"--adopt-etcd"})
	out, err := exec.CommandContext(testcluster.Context(c), testcluster.Kvd.Path(c), args...).CombinedOutput()
	return string(out), err
}

// requireCheck waits until the check reports a problem, or passes if problem is empty. etcd's files
// can lag behind its responses.
func (c *cluster) requireCheck(problem string) {
	c.Helper()
	testcluster.Eventually(c, func(context.Context) error {
		if out, err := c.kvd("check"); (err == nil) != (problem == "") || !strings.Contains(out, problem) {
			return fmt.Errorf("want the problem %q, and got %v:\n%s", problem, err, out)
		}
		return nil
	})
}

func TestCheckReportsObstaclesWhileEtcdRuns(t *testing.T) {
	eachRelease(t, func(t *testing.T, release string) {
		c := startEtcd(t, release, layout{members: 1, flags: []string{"--snapshot-count=3", "--strict-reconfig-check=false"}})
		ctx, cli := testcluster.Context(t), c.client("")
		header := must(cli.Get(ctx, "started"))(t).Header
		require.Contains(t, must(c.kvd("check"))(t), fmt.Sprintf("member %x of etcd %s cluster %x", header.MemberId, release, header.ClusterId))
		out, err := c.kvd()
		require.Error(t, err)
		require.Contains(t, out, "etcd is running")

		learner := must(cli.MemberAddAsLearner(ctx, []string{"http://" + testutil.LoopbackAddress(t)}))(t).Member.ID
		c.requireCheck(fmt.Sprintf("member %x is a learner", learner))
		must(cli.MemberRemove(ctx, learner))(t)
		c.requireCheck("")

		alarm := func(action pb.AlarmRequest_AlarmAction, kind pb.AlarmType) {
			must(pb.NewMaintenanceClient(cli.ActiveConnection()).Alarm(ctx, &pb.AlarmRequest{Action: action, Alarm: kind, MemberID: 1}))(t)
		}
		alarm(pb.AlarmRequest_ACTIVATE, pb.AlarmType_CORRUPT)
		c.requireCheck("CORRUPT alarm is active")
		alarm(pb.AlarmRequest_DEACTIVATE, pb.AlarmType_CORRUPT)
		alarm(pb.AlarmRequest_ACTIVATE, pb.AlarmType_NOSPACE)
		c.requireCheck("")
		require.Contains(t, must(c.kvd("check"))(t), "NOSPACE alarm is active")

		unstarted := must(cli.MemberAdd(ctx, []string{"http://" + testutil.LoopbackAddress(t)}))(t).Member.ID
		c.requireCheck(fmt.Sprintf("member %x has never started", unstarted))
		c.signal(syscall.SIGKILL, c.members...)
		c.requireRefusal("has never started")
	})
}

// requireRefusal checks that kvd does not convert a stopped member, and changes none of its files.
func (c *cluster) requireRefusal(reason string) {
	c.Helper()
	data := filepath.Join(c.members[0].dir, "data")
	before := hashes(c.T, data)
	c.requireCheck(reason)
	out, err := c.kvd()
	require.Error(c, err)
	require.Contains(c, out, reason)
	require.Equal(c, before, hashes(c.T, data))
}

func TestCheckReportsV2Keys(t *testing.T) {
	t.Parallel()
	for _, release := range []string{"3.4", "3.5"} {
		t.Run(release, func(t *testing.T) {
			t.Parallel()
			c := startEtcd(t, release, layout{members: 1, flags: []string{"--snapshot-count=10"}})
			m := c.members[0]
			c.signal(syscall.SIGTERM, m)
			c.run(m, c.etcd, "--enable-v2")
			ctx, cli := testcluster.Context(t), c.serving(m)
			v2 := func(method, path string) {
				response := must(http.DefaultClient.Do(must(http.NewRequestWithContext(ctx, method, m.clientURL+"/v2/keys"+path, nil))(t)))(t)
				require.NoError(t, response.Body.Close())
				require.Less(t, response.StatusCode, 300)
			}
			v2(http.MethodPut, "/dir/key?value=1")
			c.requireCheck(`v2 store has keys, such as "/dir/key"`)
			for range 40 { // moves the key from the WAL into a snapshot
				must(cli.Put(ctx, "key", ""))(t)
			}
			c.requireCheck(`v2 store has keys, such as "/dir/key"`)
			v2(http.MethodPut, "/expires?value=1&ttl=1")
			v2(http.MethodDelete, "/dir?recursive=true")
			c.requireCheck("")
		})
	}
}

func TestCheckIgnoresRejectedLearner(t *testing.T) {
	t.Parallel()
	c := startEtcd(t, "3.4", layout{members: 1, flags: []string{"--strict-reconfig-check=false"}})
	ctx, cli := testcluster.Context(t), c.client("")
	learner := must(cli.MemberAddAsLearner(ctx, []string{"http://" + testutil.LoopbackAddress(t)}))(t).Member.ID
	// etcd 3.4 can drop a membership change that directly follows another.
	must(cli.Put(ctx, "key", ""))(t)
	_, err := cli.MemberAddAsLearner(ctx, []string{"http://" + testutil.LoopbackAddress(t)})
	require.ErrorContains(t, err, "too many learner")
	must(cli.Put(ctx, "key", ""))(t)
	must(cli.MemberRemove(ctx, learner))(t)
	must(cli.Put(ctx, "key", ""))(t)
	c.requireCheck("")
}

func TestUndoKeepsTheStoreIfEtcdsFilesAreGone(t *testing.T) {
	t.Parallel()
	c := startEtcd(t, "3.7", layout{members: 1})
	m := c.members[0]
	data := filepath.Join(m.dir, "data")
	c.signal(syscall.SIGKILL, m)
	c.runKvd(m)
	must(c.serving(m).Put(testcluster.Context(t), "key", ""))(t)
	c.signal(syscall.SIGTERM, m)
	db := filepath.Join(data, "etcd-member", "snap", "db")
	require.NoError(t, os.Rename(db, db+".moved"))
	out, err := c.kvctlAdopt("undo", "--force", data)
	require.Error(t, err)
	require.Contains(t, out, "Nothing was changed")

	require.NoError(t, os.Rename(db+".moved", db))
	must(c.kvctlAdopt("undo", "--force", data))(t)
	c.run(m, testcluster.Kvd.Path(c), "--data-dir="+must(filepath.Glob(filepath.Join(data, "kvd-undone-*")))(t)[0])
	require.EqualValues(t, 1, must(c.serving(m).Get(testcluster.Context(t), "key"))(t).Count)
}

func TestCorruptDirectoryStaysUnchanged(t *testing.T) {
	t.Parallel()
	c := startEtcd(t, "3.6", layout{members: 1})
	c.signal(syscall.SIGTERM, c.members...)
	require.NoError(t, os.Truncate(filepath.Join(c.paths(c.members[0]).Member, "snap", "db"), 9000))
	c.requireRefusal("cannot read etcd's data")
}
