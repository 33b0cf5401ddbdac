package e2e

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestSplitCanBeCanceledWhileQueuedButNotWhenNearlyDone kills a member, so that a split cannot
// finish on all replicas. A second split of the same shard then waits, and canceling it must leave
// nothing behind. The first split has progressed too far to be canceled.
func TestSplitCanBeCanceledWhileQueuedButNotWhenNearlyDone(t *testing.T) {
	e := startKvd(t, cluster.Options{Members: 3})
	c := e.cluster
	for i := range 100 {
		e.put(t, fmt.Sprintf("k%02d", i), "v")
	}
	id := fmt.Sprint(e.settled(t, 3)[0].ID)
	e.must(t, "shard", "transfer", id, c.Members[0].Name)
	// Kill a member other than the leader, because a failover of the sequencer would also delay the
	// split.
	down := c.Members[2]
	status, err := e.cli.Status(testcluster.Context(t), down.ClientURL)
	must(t, "status", err)
	if status.Leader == status.Header.MemberId {
		down = c.Members[1]
	}
	must(t, "kill", down.Kill())
	e.must(t, "shard", "split", "k50")
	testcluster.Eventually(t, func(context.Context) error {
		if s := e.shards(t)[0]; !strings.Contains(s.Operation, "(2 of 3)") {
			return fmt.Errorf("the split that waits for a member is shown as %q", s.Operation)
		}
		return nil
	})
	type answer struct {
		out string
		err error
	}
	second := make(chan answer, 1)
	go func() {
		out, err := e.kvctl(t, "shard", "split", "k25")
		second <- answer{out, err}
	}()
	testcluster.Eventually(t, func(context.Context) error {
		out, err := e.kvctl(t, "shard", "cancel", id)
		switch {
		case err == nil && strings.Contains(out, `split at "k25"`):
			return nil
		case err == nil:
			t.Fatalf("shard cancel: %s", out)
		}
		return fmt.Errorf("the second split has not come yet: %w: %s", err, out)
	})
	select {
	case a := <-second:
		if a.err == nil || !strings.Contains(a.out, "was cancelled") {
			t.Errorf("the cancelled split: %v\n%s", a.err, a.out)
		}
	case <-time.After(testcluster.Timeout):
		t.Fatal("the cancelled split goes on")
	}
	e.refused(t, "can no longer be canceled", "shard", "cancel", id)
	must(t, "start", down.Start())
	if n := len(e.settled(t, 3)); n != 2 {
		t.Errorf("%d shards", n)
	}
	e.must(t, "shard", "split", "k25")
	if n := len(e.settled(t, 3)); n != 3 {
		t.Errorf("%d shards", n)
	}
	e.sameHashes(t)
}
