package e2e

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestCanceledMergeLeavesBothShardsServing stalls a merge before its point of no return by pausing
// the right shard's owner for less than the election timeout, and then cancels it. Both shards must
// serve as before, and a watch over both must miss nothing.
func TestCanceledMergeLeavesBothShardsServing(t *testing.T) {
	e := startKvd(t, cluster.Options{Members: 3, Args: []string{"--election-timeout=50000", "--heartbeat-interval=500", "--initial-split-keys=m"}})
	c := e.cluster
	for _, name := range []string{"owners-follow-sequencer", "balance-owners", "balance-replicas"} {
		e.must(t, "cluster", "settings", "set", name, "off")
	}
	shards := e.settled(t, 3)
	left, right := shards[0].ID, shards[1].ID
	st, err := e.cli.Status(testcluster.Context(t), c.Members[0].ClientURL)
	must(t, "status", err)
	sequencer, away := c.Members[0], c.Members[1]
	if e.memberID(t, sequencer.Name) != st.Leader {
		sequencer, away = away, sequencer
		if e.memberID(t, sequencer.Name) != st.Leader {
			sequencer = c.Members[2]
		}
	}
	e.must(t, "shard", "transfer", fmt.Sprint(left), sequencer.Name)
	e.must(t, "shard", "transfer", fmt.Sprint(right), away.Name)
	first := e.put(t, "a", "before")
	e.put(t, "z", "before")
	watch := e.cli.Watch(testcluster.Context(t), "a", clientv3.WithRange("zz"), clientv3.WithRev(first))

	must(t, "pause", away.Pause())
	near := &env{cluster: &cluster.Cluster{Members: []*cluster.Member{sequencer}}, cli: testcluster.Client(t, c, sequencer), sharded: true}
	near.must(t, "shard", "merge", "--no-wait", fmt.Sprint(left))
	must(t, "log", sequencer.WaitLog(testcluster.Context(t), `"begin"`))
	near.put(t, "b", "meanwhile")
	cancelled := make(chan error, 1)
	go func() {
		out, err := near.kvctl(t, "--command-timeout=1m", "shard", "cancel", fmt.Sprint(left))
		if err == nil && !strings.Contains(out, "Cancelled: ") {
			err = fmt.Errorf("cancel says %q", out)
		}
		if err != nil {
			err = fmt.Errorf("%w\n%s", err, out)
		}
		cancelled <- err
	}()
	testcluster.Eventually(t, func(context.Context) error {
		out, err := near.kvctl(t, "shard", "list", "-w", "json")
		if err == nil && !strings.Contains(out, "giving up") {
			err = fmt.Errorf("not given up yet:\n%s", out)
		}
		return err
	})
	must(t, "resume", away.Resume())
	require.NoError(t, <-cancelled)
	now := e.settled(t, 3)
	if len(now) != 2 || now[0].ID != left || now[1].ID != right || now[1].Start != "m" {
		t.Errorf("after the cancelled merge: %+v", now)
	}
	e.refused(t, "has no operation in progress", "shard", "cancel", fmt.Sprint(left))
	e.put(t, "a", "after")
	last := e.put(t, "z", "after")
	if last != first+4 {
		t.Errorf("five puts took the revisions %d to %d", first, last)
	}
	for next := first; next <= last; {
		resp, ok := <-watch
		if !ok || resp.Err() != nil {
			t.Fatalf("the watch ended at %d: %v", next, resp.Err())
		}
		for _, ev := range resp.Events {
			if ev.Kv.ModRevision != next {
				t.Fatalf("revision %d came, want %d", ev.Kv.ModRevision, next)
			}
			next++
		}
	}
	if got := e.get(t, "a", clientv3.WithRange("zz")); got.Count != 3 || got.Header.Revision != last {
		t.Errorf("%d keys at revision %d", got.Count, got.Header.Revision)
	}
	// The canceled merge can be started again.
	e.merge(t, left)
	if got := e.get(t, "a", clientv3.WithRange("zz")); got.Count != 3 || got.Header.Revision != last {
		t.Errorf("merged: %d keys at revision %d", got.Count, got.Header.Revision)
	}
}
