package upgrade

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/probe"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
	"github.com/kvd-io/kvd/tests/steady"
	"github.com/kvd-io/kvd/version"
)

// The shards of an unfinished cluster begin at these keys.
const (
	// Transactions write to three shards that do not all have the same owner.
	txnFirst, txnSecond, txnThird = scratch + "a", scratch + "b", scratch + "c"
	mergeLeft, mergeRight         = scratch + "m", scratch + "n"
	splitParent, splitChild       = scratch + "s", scratch + "t"
)

// stream is a sequence of transactions of one client. The n-th transaction puts n into all keys.
type stream struct {
	Keys []string
	// Revisions has the revision of each acknowledged transaction. One more may have been sent.
	Revisions []int64
}

// lateMembers selects, by the level of the fixture, the member that returns only after the others
// have served. The third member lacks the last writes and the split, and the first was killed last.
var lateMembers = map[version.Level]int{version.Level0: 2, version.Level5: 0, version.Level8: 2}

// opensUnfinished starts three members that were killed in the middle of their work.
func opensUnfinished(t *testing.T, build steady.Build, f fixture) {
	t.Run("together", func(t *testing.T) {
		c := trio(t, build, f.level(t))
		f.unpack(t, c.Dir)
		require.NoError(t, c.StartAll(testcluster.Context(t)))
		checkRisen(t, c, build)
		checkContents(t, c, build, f)
		checkFinished(t, c, build)
	})
	t.Run("forced", func(t *testing.T) { require.NotEmpty(t, checkForced(t, build, f, 0)) })
	// This member lacks the last writes and the split, and its logs cannot show what is partial.
	t.Run("forced from behind", func(t *testing.T) { checkForced(t, build, f, 2, "--force-partial=rewind") })
	late, ok := lateMembers[f.level(t)]
	if !ok {
		return
	}
	t.Run("one member late", func(t *testing.T) {
		c := trio(t, build, f.level(t))
		f.unpack(t, c.Dir)
		early := &cluster.Cluster{Members: slices.Delete(slices.Clone(c.Members), late, late+1)}
		require.NoError(t, early.StartAll(testcluster.Context(t)))
		checkRisen(t, early, build)
		checkContents(t, early, build, f)
		require.NoError(t, c.StartAll(testcluster.Context(t)))
		checkContents(t, &cluster.Cluster{Members: c.Members[late : late+1]}, build, f)
		checkFinished(t, c, build)
	})
	t.Run("in a later cluster", func(t *testing.T) { checkRejected(t, build, f, late) })
}

// checkForced forces a new cluster from one member, and returns the keys of the transactions. Each
// transaction must be complete or absent.
func checkForced(t *testing.T, build steady.Build, f fixture, member int, flags ...string) map[string]string {
	c := trio(t, build, f.level(t))
	f.unpack(t, c.Dir)
	alone := &cluster.Cluster{Members: c.Members[member : member+1]}
	alone.Members[0].SetArgs(append(flags, "--listen-peer-urls="+alone.Members[0].PeerURL, "--force-new-cluster")...)
	require.NoError(t, alone.StartAll(testcluster.Context(t)))
	checkRisen(t, alone, build)
	var streams []stream
	require.NoError(t, json.Unmarshal([]byte(f.read(t, ".json")), &streams))
	got, err := testcluster.As(t, alone, "root", "secret").Get(testcluster.Context(t), scratch, clientv3.WithPrefix())
	require.NoError(t, err)
	values := map[string]string{}
	for _, kv := range got.Kvs {
		values[string(kv.Key)] = string(kv.Value)
	}
	for _, s := range streams {
		for _, key := range s.Keys {
			require.Equal(t, values[s.Keys[0]], values[key], "%s must change together with %s", key, s.Keys[0])
		}
	}
	return values
}

// checkRejected checks that a new cluster with the same flags rejects a member's old directory.
func checkRejected(t *testing.T, build steady.Build, f fixture, member int) {
	c := trio(t, build, f.level(t))
	require.NoError(t, c.StartAll(testcluster.Context(t)))
	m, old := c.Members[member], t.TempDir()
	require.NoError(t, m.Kill())
	f.unpack(t, old)
	data := filepath.Join(m.Dir, "data")
	require.NoError(t, os.RemoveAll(data))
	require.NoError(t, os.Rename(filepath.Join(old, m.Name, "data"), data))
	require.NoError(t, m.Start())
	require.NoError(t, m.WaitLog(testcluster.Context(t), "cluster incarnation mismatch"))
	identity, err := datadir.Look(data)
	require.NoError(t, err)
	require.Equal(t, f.level(t), identity.Level)
}

// checkRisen checks that members which serve clients have reached level 10. Neither a missing
// member nor the setting raise-level, which is off in the fixture of level 8, may prevent that.
func checkRisen(t *testing.T, c *cluster.Cluster, build steady.Build) {
	for _, m := range c.Members {
		var now levels
		out := administer(t, &cluster.Cluster{Members: []*cluster.Member{m}}, build.Kvctl, "cluster", "versions", "-w", "json")
		require.NoError(t, json.Unmarshal([]byte(out), &now))
		require.GreaterOrEqual(t, now.Level, version.Level10, m.Name)
	}
}

// checkContents checks that the members return all acknowledged writes, that each transaction is
// complete or absent, and that all shards accept writes.
func checkContents(t *testing.T, c *cluster.Cluster, build steady.Build, f fixture) {
	ctx, cli := testcluster.Context(t), testcluster.As(t, c, "root", "secret")
	var streams []stream
	require.NoError(t, json.Unmarshal([]byte(f.read(t, ".json")), &streams))
	require.NotEmpty(t, streams)
	// The first read waits until all shards have an owner, and have decided their transactions.
	testcluster.Eventually(t, func(ctx context.Context) error {
		_, err := cli.Get(ctx, scratch, clientv3.WithPrefix())
		return err
	})
	require.Equal(t, f.read(t, ".txt"), dump(t, c, cli, build.Kvctl))

	first := streams[0].Revisions[0]
	for _, s := range streams {
		first = min(first, s.Revisions[0])
	}
	history := map[string][]int64{}
	for _, ev := range eventsAfter(t, cli, first-1) {
		key := string(ev.Kv.Key)
		history[key] = append(history[key], ev.Kv.ModRevision)
		if slices.ContainsFunc(streams, func(s stream) bool { return slices.Contains(s.Keys, key) }) {
			require.Equal(t, fmt.Sprint(len(history[key])), string(ev.Kv.Value), key)
		}
	}
	for _, s := range streams {
		applied := history[s.Keys[0]]
		require.Contains(t, []int{0, 1}, len(applied)-len(s.Revisions), "unacknowledged writes of %v", s.Keys)
		require.Equal(t, s.Revisions, applied[:len(s.Revisions)], "acknowledged writes of %v", s.Keys)
		for _, key := range s.Keys {
			require.Equal(t, applied, history[key], "%s must change together with %s", key, s.Keys[0])
			now, err := cli.Get(ctx, key)
			require.NoError(t, err)
			require.Len(t, now.Kvs, 1, key)
			require.Equal(t, slices.Max(applied), now.Kvs[0].ModRevision, key)
		}
	}

	var puts []clientv3.Op
	for _, start := range []string{txnFirst, txnSecond, txnThird, mergeLeft, mergeRight, splitParent, splitChild} {
		puts = append(puts, clientv3.OpPut(start, "after"))
	}
	_, err := cli.Txn(ctx).Then(puts...).Commit()
	require.NoError(t, err)
}

// checkFinished waits until the split and the merge have ended. It then checks that every shard and
// the tenant accept writes, and that all replicas are equal.
func checkFinished(t *testing.T, c *cluster.Cluster, build steady.Build) {
	ctx, cli := testcluster.Context(t), testcluster.As(t, c, "root", "secret")
	shards := awaitSettled(t, c, build.Kvctl)
	require.True(t, slices.ContainsFunc(shards, func(s cluster.Shard) bool { return s.Start == splitChild }))
	// A shard cannot split again before its previous split has finished.
	administer(t, c, build.Kvctl, "--command-timeout=1m", "shard", "split", splitParent+"~")
	for _, s := range shards {
		_, err := cli.Put(ctx, s.Start+"\x01", "after")
		require.NoError(t, err)
	}
	// A prepared transaction that was never decided would block its keys.
	_, err := cli.Delete(ctx, scratch, clientv3.WithPrefix())
	require.NoError(t, err)
	awaitSettled(t, c, build.Kvctl)
	equal(t, c, cli)
	if dumpTenants(t, c, cli, build.Kvctl) != "" {
		checkTenant(t, c, build)
	}
}

// checkTenant checks that the tenant's shards accept writes, and that its replicas are equal.
func checkTenant(t *testing.T, c *cluster.Cluster, build steady.Build) {
	for _, key := range []string{"after", "zafter"} { // one in each shard
		administer(t, c, build.Kvctl, "--tenant", "team", "put", key, "v")
	}
	var now struct{ Header struct{ Revision int64 } }
	require.NoError(t, json.Unmarshal([]byte(administer(t, c, build.Kvctl, "--tenant", "team", "get", "after", "-w", "json")), &now))
	var hashes []uint32
	for _, m := range c.Members {
		out, err := m.Kvctl(testcluster.Context(t), build.Kvctl, asRoot, "--tenant", "team",
			"endpoint", "hashkv", "--rev", fmt.Sprint(now.Header.Revision), "-w", "json")
		require.NoError(t, err)
		var responses []struct{ HashKV struct{ Hash uint32 } }
		require.NoError(t, json.Unmarshal(out, &responses))
		hashes = append(hashes, responses[0].HashKV.Hash)
	}
	require.NotZero(t, hashes[0])
	require.Equal(t, slices.Repeat(hashes[:1], len(hashes)), hashes, "the tenant's hashes")
}

// awaitSettled waits until all shards serve on all members, with no operation in progress.
func awaitSettled(t *testing.T, c *cluster.Cluster, kvctl string) (shards []cluster.Shard) {
	testcluster.Eventually(t, func(ctx context.Context) (err error) {
		shards, err = c.Shards(ctx, kvctl, asRoot)
		return errors.Join(err, probe.Settled(shards, len(c.Members)))
	})
	return shards
}

// firstTrioPort begins the ports between those of package testutil and Linux's ephemeral ports.
const firstTrioPort = 32000

// trio creates three members without starting them. The data stores the members' URLs, so each
// level has fixed ports. A file lock makes the tests of one level take turns, also across
// processes.
func trio(t *testing.T, build steady.Build, level version.Level) *cluster.Cluster {
	lock, err := os.OpenFile(filepath.Join(os.TempDir(), fmt.Sprintf("kvd-test-level-%d.lock", level)), os.O_CREATE|os.O_RDONLY, 0o644)
	require.NoError(t, err)
	t.Cleanup(func() { _ = lock.Close() })
	require.NoError(t, syscall.Flock(int(lock.Fd()), syscall.LOCK_EX))
	c := testcluster.New(t, cluster.Options{Binary: build.Kvd, Members: 3, Token: "stored", Args: []string{cheapPasswords}})
	for i, m := range c.Members {
		port := firstTrioPort + 10*int(level) + 2*i
		m.Address = fmt.Sprintf("127.0.0.1:%d", port)
		m.ClientURL, m.PeerURL = "http://"+m.Address, fmt.Sprintf("http://127.0.0.1:%d", port+1)
		m.SetArgs("--listen-peer-urls=" + m.PeerURL)
	}
	return c
}
