package e2e

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// The only member is killed right after it has acknowledged a cross-shard transaction (a parallel
// commit), usually before the commit decision is in any Raft log. After --force-new-cluster, the
// cluster must have the whole transaction, and its revision must not go back.
func TestForceNewClusterKeepsAcknowledgedCrossShardTxn(t *testing.T) {
	onlyKvd(t)
	c := testcluster.Start(t, cluster.Options{Members: 1, Args: []string{"--initial-split-keys=m"}})
	m, cli, ctx := c.Members[0], testcluster.Client(t, c), testcluster.Context(t)
	var revision int64
	for range 4 {
		resp, err := cli.Txn(ctx).Then(clientv3.OpPut("a", "v"), clientv3.OpPut("z", "v")).Commit()
		must(t, "transaction", err)
		revision = resp.Header.Revision
	}
	must(t, "kill", m.Kill())
	m.SetArgs("--force-new-cluster")
	must(t, "start", m.Start())
	must(t, "ready", m.WaitReady(ctx))
	resp, err := testcluster.Client(t, c).Get(ctx, "", clientv3.WithFromKey())
	must(t, "get", err)
	if len(resp.Kvs) != 2 || resp.Kvs[0].ModRevision != revision || resp.Kvs[1].ModRevision != revision || resp.Header.Revision < revision {
		t.Fatalf("got %v at revision %d, want both keys at revision %d", resp.Kvs, resp.Header.Revision, revision)
	}
}

// TestForceNewClusterKeepsAllDataOfSurvivingMember kills all three members, two of them
// permanently. The third continues alone with all its data (keys of several shards and their
// history, leases, users and settings), and then grows to three members again.
func TestForceNewClusterKeepsAllDataOfSurvivingMember(t *testing.T) {
	onlyKvd(t)
	c := testcluster.Start(t, cluster.Options{Members: 3, Args: []string{"--initial-split-keys=g,p", "--bcrypt-cost=4"}})
	last := c.Members[2]
	cli := testcluster.Client(t, c)
	ctx := testcluster.Context(t)
	prefixes := []string{"a/", "h/", "q/"}
	for i := range 100 {
		var ops []clientv3.Op
		for _, p := range prefixes {
			ops = append(ops, clientv3.OpPut(fmt.Sprintf("%s%03d", p, i), fmt.Sprint("v", i)))
		}
		_, err := cli.Txn(ctx).Then(ops...).Commit()
		must(t, "transaction over three shards", err)
	}
	old, err := cli.Put(ctx, "a/000", "newer")
	must(t, "put", err)
	_, err = cli.Compact(ctx, old.Header.Revision-10)
	must(t, "compact", err)
	lease, err := cli.Grant(ctx, 3600)
	must(t, "grant", err)
	for _, p := range prefixes {
		_, err := cli.Put(ctx, p+"leased", "v", clientv3.WithLease(lease.ID))
		must(t, "put with lease", err)
	}
	_, err = cli.UserAdd(ctx, "alice", "alicepw")
	must(t, "user", err)
	before, err := cli.Get(ctx, "", clientv3.WithFromKey())
	must(t, "get", err)
	follower := testcluster.Client(t, c, last)
	expectOwnCopy(t, last, follower, "", before.Count)
	testcluster.EventuallyWithin(t, time.Minute, func(ctx context.Context) error {
		own, err := follower.Get(ctx, "", clientv3.WithFromKey(), clientv3.WithSerializable(), clientv3.WithCountOnly())
		if err == nil && own.Header.Revision < before.Header.Revision {
			err = fmt.Errorf("the member that is to stay is at revision %d of %d", own.Header.Revision, before.Header.Revision)
		}
		return err
	})
	must(t, "kill", errors.Join(c.Members[1].Kill(), last.Kill()))

	// --force-new-cluster is rejected while another member is running.
	last.SetArgs("--force-new-cluster")
	startRefused(t, last, "another member of the cluster is running", "nothing was changed")
	must(t, "kill", c.Members[0].Kill())

	// Keep the history at first. The later starts raise and compact the revision.
	last.SetArgs("--force-new-cluster", "--bump-revision=0")
	must(t, "start", last.Start())
	must(t, "start alone", last.WaitReady(testcluster.Context(t)))
	alone := testcluster.Client(t, c, last)
	check := func() {
		t.Helper()
		ctx := testcluster.Context(t)
		after, err := alone.Get(ctx, "", clientv3.WithFromKey())
		must(t, "get", err)
		if len(after.Kvs) < len(before.Kvs) {
			t.Fatalf("%d of %d keys are left", len(after.Kvs), len(before.Kvs))
		}
		if after.Header.Revision < before.Header.Revision {
			t.Errorf("the revision went back from %d to %d", before.Header.Revision, after.Header.Revision)
		}
		kept := map[string]string{}
		for _, kv := range after.Kvs {
			kept[string(kv.Key)] = fmt.Sprint(kv)
		}
		for _, kv := range before.Kvs {
			if kept[string(kv.Key)] != fmt.Sprint(kv) {
				t.Errorf("%s was %v and is %s", kv.Key, kv, kept[string(kv.Key)])
			}
		}
	}
	check()
	was, err := alone.Get(ctx, "a/000", clientv3.WithRev(old.Header.Revision-1))
	must(t, "get of the past", err)
	if string(was.Kvs[0].Value) != "v0" {
		t.Errorf("a/000 was %q", was.Kvs[0].Value)
	}
	_, err = alone.Get(ctx, "a/000", clientv3.WithRev(old.Header.Revision-11))
	if err == nil || !strings.Contains(err.Error(), "compacted") {
		t.Errorf("what was compacted: %v", err)
	}
	ttl, err := alone.TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys())
	must(t, "time to live", err)
	if len(ttl.Keys) != len(prefixes) || ttl.GrantedTTL != 3600 {
		t.Errorf("lease: %+v", ttl)
	}
	users, err := alone.UserList(ctx)
	must(t, "users", err)
	if fmt.Sprint(users.Users) != "[alice]" {
		t.Errorf("users: %v", users.Users)
	}
	members, err := alone.MemberList(ctx)
	must(t, "members", err)
	if len(members.Members) != 1 || members.Members[0].Name != last.Name {
		t.Errorf("members: %v", members.Members)
	}
	_, err = alone.Txn(ctx).If(clientv3.Compare(clientv3.Value("a/001"), "=", "v1")).
		Then(clientv3.OpPut("a/new", "1"), clientv3.OpPut("q/new", "1")).Commit()
	must(t, "transaction", err)

	// For a single-member cluster, the flag is harmless and optional.
	for _, args := range [][]string{nil, {"--force-new-cluster"}} {
		last.SetArgs(args...)
		must(t, "restart", last.Kill())
		must(t, "restart", last.Start())
		must(t, "restart", last.WaitReady(testcluster.Context(t)))
		check()
	}

	e := &env{cluster: &cluster.Cluster{Members: []*cluster.Member{last}}, cli: alone, sharded: true}
	grown := []*cluster.Member{last}
	for range 2 {
		m, err := c.Add(grown...)
		must(t, "add", err)
		retryMembershipChange(t, func() error {
			_, err := alone.MemberAdd(testcluster.Context(t), []string{m.PeerURL})
			return err
		})
		must(t, "start", m.Start())
		must(t, "start", m.WaitReady(testcluster.Context(t)))
		grown = append(grown, m)
		e.settled(t, len(grown))
	}
	// The flag is still set, and must not remove the new members.
	must(t, "kill", errors.Join(last.Kill(), grown[1].Kill(), grown[2].Kill()))
	must(t, "restart", last.Start())
	must(t, "restart", last.WaitLog(testcluster.Context(t), "ignoring --force-new-cluster"))
	must(t, "restart", (&cluster.Cluster{Members: grown[1:]}).StartAll(testcluster.Context(t)))
	must(t, "kill", last.Kill())
	alone = testcluster.Client(t, c, grown[1:]...)
	testcluster.EventuallyWithin(t, time.Minute, func(ctx context.Context) error {
		_, err := alone.Put(ctx, "h/last", "1")
		return err
	})
	check()

	// Kill all members and continue with one that joined later, whose logs begin with snapshots.
	joined := grown[2]
	must(t, "kill", errors.Join(grown[1].Kill(), joined.Kill()))
	joined.SetArgs("--initial-cluster-state=existing", "--force-new-cluster")
	must(t, "start", joined.Start())
	must(t, "start alone", joined.WaitReady(testcluster.Context(t)))
	alone = testcluster.Client(t, c, joined)
	check()
	_, err = alone.Get(testcluster.Context(t), "a/000", clientv3.WithRev(before.Header.Revision+1_000_000))
	if err == nil || !strings.Contains(err.Error(), "compacted") {
		t.Errorf("a revision that the lost members may have reached: %v", err)
	}
	_, err = alone.Revoke(testcluster.Context(t), lease.ID)
	must(t, "revoke", err)
	for _, p := range prefixes {
		if got, err := alone.Get(testcluster.Context(t), p+"leased"); err != nil || len(got.Kvs) != 0 {
			t.Errorf("%sleased outlives its lease: %v, %v", p, got, err)
		}
	}
}

// TestForceNewClusterIsRejectedOnMemberThatLacksAShard checks that a member that lacks a replica of
// some shard is rejected before anything changes, so that the original cluster can still start.
func TestForceNewClusterIsRejectedOnMemberThatLacksAShard(t *testing.T) {
	onlyKvd(t)
	c := testcluster.Start(t, cluster.Options{Members: 4, Args: []string{"--initial-split-keys=d,h,m,q"}})
	cli := testcluster.Client(t, c)
	for _, k := range []string{"a", "e", "i", "n", "r"} {
		_, err := cli.Put(testcluster.Context(t), k, "v")
		must(t, "put", err)
	}
	must(t, "kill", c.KillAll())
	m := c.Members[0]
	m.SetArgs("--force-new-cluster")
	startRefused(t, m, "this member has no data of ", "kvctl recover", "nothing was changed")
	m.SetArgs()
	must(t, "start", c.StartAll(testcluster.Context(t)))
	got, err := testcluster.Client(t, c).Get(testcluster.Context(t), "", clientv3.WithFromKey())
	must(t, "get", err)
	if len(got.Kvs) != 5 {
		t.Errorf("%d of 5 keys are left", len(got.Kvs))
	}
}
