package e2e

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/probe"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// corruptMembers lists the members whose replicas of the shard have diverged.
func corruptMembers(s cluster.Shard) (names []string) {
	for _, r := range s.Replicas {
		if r.Corrupt {
			names = append(names, r.Name)
		}
	}
	return names
}

// TestShardRebuildRepairsCorruptReplicasAndClearsAlarm removes keys of two shards from a stopped
// member's stores. kvd must report both replicas as corrupt and stop using them: the member
// forwards requests and owns neither shard. `kvctl shard rebuild` must repair each replica, even
// though the member is killed during the second rebuild. Then the alarm must clear, all hashes must
// match, and the member can own the shards again.
func TestShardRebuildRepairsCorruptReplicasAndClearsAlarm(t *testing.T) {
	onlyKvd(t)
	args := []string{"--corrupt-check-time=500ms", "--initial-split-keys=m"}
	c := testcluster.Start(t, cluster.Options{Members: 3, Args: args})
	e := &env{cluster: c, cli: testcluster.Client(t, c), sharded: true}
	first := e.revision(t) + 1
	for i := range 50 {
		e.put(t, fmt.Sprint("b", i), "v")
		e.put(t, fmt.Sprint("y", i), strings.Repeat("w", 1000))
	}
	shards := e.settled(t, 3)
	left, right := fmt.Sprint(shards[0].ID), fmt.Sprint(shards[1].ID)
	bad := c.Members[2]
	// Make the member the owner of a shard that it is about to corrupt. It must give up that
	// ownership.
	e.must(t, "shard", "transfer", left, bad.Name)
	must(t, "stop", bad.Stop(testcluster.Context(t)))
	loseKey(t, bad, "b7")
	loseKey(t, bad, "y7")
	must(t, "start", bad.Start())
	must(t, "health", bad.WaitReady(testcluster.Context(t)))
	testcluster.EventuallyWithin(t, time.Minute, func(context.Context) error {
		for _, s := range e.shards(t) {
			if names := corruptMembers(s); len(names) != 1 || names[0] != bad.Name {
				return fmt.Errorf("shard %d: %v are known to be corrupt", s.ID, names)
			}
			if s.Owner == nil || s.Owner.Name == bad.Name {
				return fmt.Errorf("shard %d has no owner that is sound", s.ID)
			}
		}
		return nil
	})
	atBad := testcluster.Client(t, c, bad)
	for _, key := range []string{"b7", "y7"} {
		for _, option := range [][]clientv3.OpOption{nil, {clientv3.WithSerializable()}} {
			// Retry, because the corrupt member may be the last to learn of the alarm.
			testcluster.Eventually(t, func(ctx context.Context) error {
				r, err := atBad.Get(ctx, key, option...)
				if err == nil && len(r.Kvs) != 1 {
					err = fmt.Errorf("the member whose replica has lost %s answers %v", key, r)
				}
				return err
			})
		}
	}
	for prefix, key := range map[string]string{"b": "b7", "y": "y7"} {
		// A watch from an old revision reads its events from a replica's store. It must not use the
		// corrupt replica.
		ctx, stop := context.WithCancel(testcluster.Context(t))
		events := map[string]int{}
		for r := range atBad.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(first)) {
			must(t, "watch", r.Err())
			for _, ev := range r.Events {
				events[string(ev.Kv.Key)]++
			}
			if len(events) >= 49 && events[prefix+"49"] > 0 {
				break
			}
		}
		stop()
		if events[key] != 1 || len(events) != 50 {
			t.Errorf("a watch at the member whose replica has lost %s shows %d events of it, and %d keys", key, events[key], len(events))
		}
	}
	e.refused(t, "intact", "shard", "rebuild", left, "--member", c.Members[0].Name)
	e.refused(t, "was found to differ", "shard", "transfer", left, bad.Name)
	e.refused(t, "is corrupt", "shard", "split", "f")
	e.refused(t, "there is no member", "shard", "rebuild", left, "--member", "m9")
	e.refused(t, "no shard 999", "shard", "rebuild", "999")

	out := e.must(t, "shard", "rebuild", left)
	if !strings.Contains(out, "is rebuilt on "+bad.Name) {
		t.Errorf("shard rebuild says %q", out)
	}
	if r, err := e.cli.AlarmList(testcluster.Context(t)); err != nil || len(r.Alarms) != 1 || r.Alarms[0].Alarm != etcdserverpb.AlarmType_CORRUPT {
		t.Errorf("alarms with one replica left that differs: %v, %v", r, err)
	}
	testcluster.Eventually(t, func(context.Context) error {
		if names := corruptMembers(e.find(t, shards[0].ID)); len(names) != 0 {
			return fmt.Errorf("%v are still said to be corrupt", names)
		}
		return nil
	})
	e.refused(t, "no replica of shard "+left+" was found to differ", "shard", "rebuild", left)

	e.must(t, "shard", "rebuild", right, "--member", bad.Name, "--no-wait")
	must(t, "kill", bad.Kill())
	must(t, "start", bad.Start())
	testcluster.Eventually(t, func(ctx context.Context) error {
		r, err := e.cli.AlarmList(ctx)
		if err == nil && len(r.Alarms) > 0 {
			err = fmt.Errorf("alarms %v", r.Alarms)
		}
		return err
	})
	e.settled(t, 3)
	for _, key := range []string{"c", "z"} {
		testcluster.Eventually(t, func(ctx context.Context) error {
			_, err := e.cli.Put(ctx, key, "v") // some members may not know yet that the alarm has cleared
			return err
		})
	}
	e.sameHashes(t)
	e.must(t, "shard", "transfer", left, bad.Name)
	e.must(t, "shard", "transfer", right, bad.Name)
	if r, err := atBad.Get(testcluster.Context(t), "y7"); err != nil || len(r.Kvs) != 1 {
		t.Errorf("the rebuilt member answers %v, %v", r, err)
	}
	e.refused(t, "has no operation in progress", "shard", "cancel", right)
}

// sameHashes waits until all members have the same hash at one revision.
func (e *env) sameHashes(t *testing.T) {
	t.Helper()
	testcluster.Eventually(t, func(ctx context.Context) error { return probe.SameHashes(ctx, e.cli, e.cluster.Endpoints(), 0) })
}
