package adopt

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/feature/adopt/etcddir"
	"github.com/kvd-io/kvd/feature/adopt/plan"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// stopWithCorruptValue writes a key, stops the cluster, and flips a bit in one member's database.
func (c *cluster) stopWithCorruptValue(corrupt *member) {
	must(c.client("").Put(testcluster.Context(c), "account", "balance=1"))(c.T)
	for _, m := range c.members {
		cli := c.client("", m)
		must(cli.Get(testcluster.Context(c), "account"))(c.T)
		must(cli.Defragment(testcluster.Context(c), m.clientURL))(c.T) // commits the database
	}
	c.signal(syscall.SIGKILL, c.members...)
	file := filepath.Join(c.paths(corrupt).Member, "snap", "db")
	require.NoError(c, os.WriteFile(file, bytes.ReplaceAll(must(os.ReadFile(file))(c.T), []byte("balance=1"), []byte("balance=0")), 0o600))
}

func TestMajorityReplacesACorruptValue(t *testing.T) {
	t.Parallel()
	c := startEtcd(t, "3.7", layout{members: 3})
	c.stopWithCorruptValue(c.members[1])
	c.runKvd(c.members...)
	for _, m := range c.members {
		got := must(c.serving(m).Get(testcluster.Context(t), "account", clientv3.WithSerializable()))(t)
		require.Equal(t, "balance=1", string(got.Kvs[0].Value))
		c.awaitLog(m, `database differs","members":"m1 (`)
	}
}

func TestTwoMembersThatDifferDoNotFence(t *testing.T) {
	t.Parallel()
	c := startEtcd(t, "3.4", layout{members: 2})
	c.stopWithCorruptValue(c.members[1])
	c.runKvd(c.members...)
	for _, m := range c.members {
		c.requireUnfencedExit(m, "differ in their keys")
	}
}

// A cluster with the same URLs and token has the same IDs, as after a restore.
func TestDirectoryOfAnEarlierClusterIsNamed(t *testing.T) {
	t.Parallel()
	c := startEtcd(t, "3.7", layout{members: 3})
	cli := c.client("")
	for range 20 {
		must(cli.Put(testcluster.Context(t), "key", "outdated"))(t)
	}
	c.signal(syscall.SIGKILL, c.members...)
	outdated := c.members[0].dir
	for _, m := range c.members {
		m.dir = t.TempDir()
	}
	c.runEtcd(c.members...)
	c.awaitConvertible()
	c.signal(syscall.SIGKILL, c.members...)
	c.members[0].dir = outdated
	c.runKvd(c.members...)
	for _, m := range c.members {
		c.requireUnfencedExit(m, "the data of m0 (")
	}
}

// inspectPaused reads the files of a running member as a crash would leave them.
func (c *cluster) inspectPaused(m *member) *etcddir.Info {
	require.NoError(c, m.process.Process.Signal(syscall.SIGSTOP))
	must(syscall.Wait4(m.process.Process.Pid, nil, syscall.WUNTRACED, nil))(c.T)
	defer func() { require.NoError(c, m.process.Process.Signal(syscall.SIGCONT)) }()
	return must(etcddir.Inspect(c.Context(), c.paths(m)))(c.T)
}

func TestIntactMembersAgreeWhereverTheyStop(t *testing.T) {
	eachRelease(t, func(t *testing.T, release string) {
		c := startEtcd(t, release, layout{members: 2, flags: []string{"--backend-batch-interval=10ms", "--election-timeout=3000"}})
		c.startWorkload()
		// etcd 3.4 fails a write through a member that has not applied the latest role yet.
		root := c.client("root", c.members[0])
		var states [2][]*etcddir.Info
		for i := range 16 {
			ctx := testcluster.Context(t)
			revision := must(root.Put(ctx, "compacted", "", clientv3.WithIgnoreValue()))(t).Header.Revision
			switch i % 5 {
			case 1:
				must(root.Compact(ctx, revision-1))(t)
			case 3:
				must(root.RoleAdd(ctx, fmt.Sprint("role", i)))(t)
			}
			states[i%2] = append(states[i%2], c.inspectPaused(c.members[i%2]))
		}
		voters := []plan.Member{{ID: 0}, {ID: 1}}
		for _, a := range states[0] {
			for _, b := range states[1] {
				infos, round := []*etcddir.Info{a, b}, plan.Round{Reports: map[uint64]*plan.Report{}}
				for id, info := range infos {
					round.Reports[uint64(id)] = &plan.Report{
						Member: uint64(id), LastTerm: info.LastTerm, LastIndex: info.LastIndex, Members: voters, Voters: voters, Data: info.Fingerprint.Data,
					}
				}
				for id, r := range round.Reports {
					r.Digests = map[uint64]plan.Digest{1 - id: infos[id].Fingerprint.Digest(plan.Decide(r, round).Windows[1-id])}
				}
				d := plan.Decide(round.Reports[0], round)
				require.Equal(t, plan.Fence, d.Action, "%q\n%+v\n%+v", d.Differences, a.Fingerprint.Data, b.Fingerprint.Data)
			}
		}
	})
}
