package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
	"github.com/kvd-io/kvd/tests/steady"
)

func (e *env) shards(t *testing.T) []cluster.Shard {
	t.Helper()
	out, err := e.kvctl(t, "shard", "list", "-w", "json")
	var all []cluster.Shard
	if err == nil {
		err = json.Unmarshal([]byte(out), &all)
	}
	require.NoError(t, err, "shard list:\n%s", out)
	return all
}

func (e *env) must(t *testing.T, args ...string) string {
	t.Helper()
	out, err := e.kvctl(t, args...)
	require.NoError(t, err, "kvctl %s\n%s", strings.Join(args, " "), out)
	return out
}

// refused runs a kvctl command that must fail with an error that contains text.
func (e *env) refused(t *testing.T, text string, args ...string) {
	t.Helper()
	out, err := e.kvctl(t, args...)
	if err == nil || !strings.Contains(out, text) || strings.Contains(out, "goroutine ") {
		t.Errorf("kvctl %s: %v, want %q:\n%s", strings.Join(args, " "), err, text, out)
	}
}

// TestShardOperationsAndRestartsCauseNoClientErrors splits, merges, transfers and moves shards, and
// restarts all members. Client requests may be delayed but must not fail. The test is a short
// version of `make operations`.
func TestShardOperationsAndRestartsCauseNoClientErrors(t *testing.T) {
	e := startKvd(t, cluster.Options{Members: 4})
	c := e.cluster
	plan := steady.Plan{Kvctl: binaries.kvctl, Splits: 3, Merges: 2, Transfers: 3, Moves: 3, Restarts: 1, Quiet: time.Second, Writers: 4, Log: t.Logf}
	figures, err := plan.Run(t.Context(), c, []*clientv3.Client{e.cli, testcluster.Client(t, c)})
	steady.Print(t.Output(), figures)
	require.NoError(t, err)
	for _, f := range figures {
		if f.Requests == 0 {
			t.Errorf("%s: no request", f.Name)
		}
	}
	if len(figures) < 7 {
		t.Errorf("%d kinds of operations were seen", len(figures))
	}

	names := []string{"m1", "m2", "m3", "m4"}
	shards := e.settled(t, 3)
	s := e.find(t, shards[0].ID)
	id, missing := fmt.Sprint(s.ID), ""
	for _, name := range names {
		if !slices.Contains(s.Voters(), name) {
			missing = name
		}
	}
	e.refused(t, "has no voting replica", "shard", "transfer", id, missing)
	e.refused(t, "there is no member", "shard", "transfer", id, "m9")
	e.refused(t, "no shard 999", "shard", "transfer", "999", "m1")
	e.refused(t, "already has a replica of shard "+id, "shard", "move", id, s.Voters()[0], s.Voters()[1])
	e.refused(t, "has no replica of shard "+id, "shard", "move", id, missing, s.Voters()[1])
	e.refused(t, "from a member to itself", "shard", "move", id, missing, missing)
	e.refused(t, "has no operation in progress", "shard", "cancel", id)
	e.refused(t, "no such setting", "cluster", "settings", "set", "nonsense", "1")
	e.refused(t, "is not between 1 and 7", "cluster", "settings", "set", "replicas", "9")
	if out := e.must(t, "cluster", "settings"); !strings.Contains(out, "balance-replicas") {
		t.Errorf("settings:\n%s", out)
	}
	e.must(t, "cluster", "settings", "reset", "balance-replicas")

	// A move to a member that is down must not begin.
	gone := member(c, missing)
	require.NoError(t, gone.Kill())
	testcluster.Eventually(t, func(context.Context) error {
		out, err := e.kvctl(t, "shard", "move", "--no-wait", id, s.Voters()[0], missing)
		if err == nil {
			return fmt.Errorf("a move to a dead member began")
		}
		if !strings.Contains(out, "is not connected") && !strings.Contains(out, "is busy") {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
	require.NoError(t, gone.Start())
	require.NoError(t, gone.WaitHealthy(testcluster.Context(t)))
}

// find waits until a shard is listed with an owner.
func (e *env) find(t *testing.T, id uint64) (found cluster.Shard) {
	t.Helper()
	testcluster.Eventually(t, func(context.Context) error {
		for _, s := range e.shards(t) {
			if s.ID == id && s.Owner != nil {
				found = s
				return nil
			}
		}
		return fmt.Errorf("no shard %d with an owner", id)
	})
	return found
}
