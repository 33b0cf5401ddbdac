package e2e

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestKvctlUndoRestoresDeletedPrefixAcrossShards deletes a prefix that spans several shards, and
// restores it with `kvctl undo` while a shard splits and another client writes. It covers a large
// undo that runs in batches, and a small undo that takes one revision.
func TestKvctlUndoRestoresDeletedPrefixAcrossShards(t *testing.T) {
	e := startKvd(t, cluster.Options{Members: 3, Args: noFsync()})
	admin := kvdpb.NewShardAdminClient(e.cli.ActiveConnection())
	testcluster.Eventually(t, func(ctx context.Context) error {
		resp, err := admin.Status(ctx, &kvdpb.StatusRequest{})
		if err == nil && resp.HistoryFrom == nil {
			err = errors.New("the cluster retains no history yet")
		}
		return err
	})
	const keys = 4500
	for from := 0; from < keys; from += 100 {
		var puts []clientv3.Op
		for i := range 100 {
			puts = append(puts, clientv3.OpPut(fmt.Sprintf("app/%04d", from+i), fmt.Sprint("value ", from+i)))
		}
		e.commit(t, e.cli.Txn(testcluster.Context(t)).Then(puts...))
	}
	e.split(t, "app/1500", "app/3000")
	state := func() string { return values(e.get(t, "app/", clientv3.WithPrefix()).Kvs) }
	before, to := state(), e.revision(t)
	e.del(t, "app/", clientv3.WithPrefix())
	mistake := e.put(t, "app/new", "by mistake")
	// A compacted change can also be undone.
	_, err := e.cli.Compact(testcluster.Context(t), mistake)
	require.NoError(t, err, "compact")

	ctx, stop := context.WithCancel(testcluster.Context(t))
	var others sync.WaitGroup
	defer others.Wait()
	defer stop()
	var failed error
	others.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			if _, err := e.cli.Put(ctx, "beside", fmt.Sprint(i)); err != nil && ctx.Err() == nil {
				failed = err
				return
			}
		}
	})
	others.Go(func() {
		if out, err := e.kvctl(t, "shard", "split", "app/0700"); err != nil {
			t.Errorf("a split beside the undo: %v\n%s", err, out)
		}
	})

	undo := func(args ...string) string {
		t.Helper()
		out, err := e.kvctl(t, append([]string{"undo"}, args...)...)
		require.NoError(t, err, "undo %v:\n%s", args, out)
		return out
	}
	out := undo("app/", "--prefix", "--to-rev", fmt.Sprint(to), "--yes")
	if got := state(); got != before {
		t.Fatalf("the undo did not bring back what was: %d bytes, were %d\n%s", len(got), len(before), out)
	}
	if !strings.Contains(out, "4500        0        1  app/") {
		t.Errorf("the plan does not count the keys:\n%s", out)
	}

	// The last line of kvctl's output is the command that reverts the undo. Run that command.
	_, command, _ := strings.Cut(strings.TrimSpace(out[strings.LastIndex(strings.TrimSpace(out), "\n"):]), "kvctl undo ")
	undo(append(strings.Fields(command), "--yes")...)
	if got := state(); got != "new=by mistake" {
		t.Errorf("after taking it back there is %.200q", got)
	}

	// Undo restores 1,000 keys across two shards in one revision.
	undo("app/1", "--prefix", "--to-rev", fmt.Sprint(to), "--yes")
	back := e.get(t, "app/1", clientv3.WithPrefix()).Kvs
	if len(back) != 1000 || back[0].ModRevision != back[999].ModRevision {
		t.Errorf("%d keys came back, not 1000 in one revision", len(back))
	}
	stop()
	others.Wait()
	if failed != nil {
		t.Errorf("somebody else's write failed: %v", failed)
	}

	for name, args := range map[string][]string{
		"without anybody to ask": {"app/", "--prefix", "--to-rev", "2"},
		"to the future":          {"app/", "--prefix", "--to-rev", "99999999", "--yes"},
		"without --prefix":       {"app/", "--to-rev", fmt.Sprint(to), "--yes"},
		"without a revision":     {"app/", "--prefix", "--yes"},
	} {
		if out, err := e.kvctl(t, append([]string{"undo"}, args...)...); err == nil || strings.Contains(out, "goroutine ") {
			t.Errorf("an undo %s: %v\n%s", name, err, out)
		}
	}
	testUndoPermissions(t, e, fmt.Sprint(mistake), fmt.Sprint(to))
}

// testUndoPermissions checks that an undo requires read and write permission for its whole prefix,
// and the root role for a compacted revision.
func testUndoPermissions(t *testing.T, e *env, to, compacted string) {
	testcluster.EnableAuth(t, e.cli, "r", testcluster.User{
		Name: "alice", Password: "a", Role: "app1", ReadWrite: [2]string{"app/1", "app/2"}, Read: [2]string{"app/2", "app/3"},
	})
	for _, test := range []struct {
		user, prefix, to string
		may              bool
	}{
		{"alice:a", "app/1", to, true}, {"alice:a", "app/2", to, false}, {"alice:a", "app/", to, false}, {"", "app/1", to, false},
		{"alice:a", "app/1", compacted, false}, {"root:r", "", compacted, true},
	} {
		out, err := e.kvctl(t, "--user", test.user, "undo", test.prefix, "--prefix", "--to-rev", test.to, "--dry-run")
		if (err == nil) != test.may || !test.may && strings.Contains(out, "back") {
			t.Errorf("%q may undo %q: %v\n%s", test.user, test.prefix, err, out)
		}
	}
}
