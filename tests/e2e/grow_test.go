package e2e

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/load"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// maxMembers is the size to which TestAddingAndRemovingMembersCausesNoClientErrors grows its
// cluster:
//
//	go test ./tests/e2e -run TestAddingAndRemovingMembersCausesNoClientErrors -args -members=5
var maxMembers = flag.Int("members", 3, "members that a cluster grows to")

// TestAddingAndRemovingMembersCausesNoClientErrors grows a cluster from one member and shrinks it
// back under a steady load. The clients connect to the member that stays, and must see no errors.
func TestAddingAndRemovingMembersCausesNoClientErrors(t *testing.T) {
	onlyKvd(t)
	c := testcluster.Start(t, cluster.Options{Members: 1})
	stays := c.Members[0]
	e := &env{cluster: &cluster.Cluster{Members: []*cluster.Member{stays}}, cli: testcluster.Client(t, c, stays), sharded: true}
	e.must(t, "cluster", "settings", "set", "replicas", "3")
	e.putSteadyKeys(t, "v")
	e.split(t, load.Key(500))
	steady, finish := e.startSteady(t, load.SteadyOptions{Writers: 2})
	members := []*cluster.Member{stays}
	grow := func() {
		t.Helper()
		m, err := c.Add(members...)
		require.NoError(t, err)
		retryMembershipChange(t, func() error {
			_, err := e.cli.MemberAdd(testcluster.Context(t), []string{m.PeerURL})
			return err
		})
		require.NoError(t, m.Start())
		members = append(members, m)
		require.NoError(t, m.WaitReady(testcluster.Context(t)))
		e.settled(t, min(len(members), 3))
	}
	shrink := func() {
		t.Helper()
		m := members[len(members)-1]
		id := e.memberID(t, m.Name)
		retryMembershipChange(t, func() error {
			_, err := e.cli.MemberRemove(testcluster.Context(t), id)
			if errors.Is(err, rpctypes.ErrMemberNotFound) {
				return nil // an earlier attempt removed it
			}
			return err
		})
		ends := func() {
			t.Helper()
			select {
			case <-m.Process().Exited():
			case <-time.After(time.Minute):
				t.Fatalf("the removed member %s goes on", m.Name)
			}
			if err := m.Process().Err(); err != nil {
				t.Errorf("the removed member ended with %v: a service manager would start it for ever", err)
			}
		}
		ends()
		require.NoError(t, m.Start())
		ends()
		members = members[:len(members)-1]
		e.settled(t, min(len(members), 3))
	}
	for range *maxMembers - 1 {
		grow()
	}
	steady.Phase("shrinking")
	for range *maxMembers - 1 {
		shrink()
	}
	finish()
	assert.Equal(t, load.Keys, e.count(t, load.Prefix))
}

// retryMembershipChange retries a membership change while the cluster rejects it as unhealthy, as
// it does for five seconds after a member joins.
func retryMembershipChange(t *testing.T, change func() error) {
	t.Helper()
	testcluster.EventuallyWithin(t, time.Minute, func(context.Context) error {
		err := change()
		if err != nil && !errors.Is(err, rpctypes.ErrUnhealthy) &&
			!errors.Is(err, rpctypes.ErrMemberNotEnoughStarted) && !strings.Contains(err.Error(), "unhealthy") {
			t.Fatal(err)
		}
		if err != nil {
			timeutil.Sleep(t.Context(), 200*time.Millisecond)
		}
		return err
	})
}

func (e *env) memberID(t *testing.T, name string) uint64 {
	t.Helper()
	list, err := e.cli.MemberList(testcluster.Context(t))
	require.NoError(t, err)
	for _, m := range list.Members {
		if m.Name == name {
			return m.ID
		}
	}
	t.Fatalf("no member %s", name)
	return 0
}

// TestReplicaMoveResumesAfterMemberIsKilled kills each participant of a replica move in turn. The
// move must resume or be cancellable, and no acknowledged write may be lost.
func TestReplicaMoveResumesAfterMemberIsKilled(t *testing.T) {
	e := startKvd(t, cluster.Options{Members: 4})
	c := e.cluster
	e.must(t, "cluster", "settings", "set", "balance-replicas", "off")
	value := noise(32 << 10)
	for i := range 200 {
		e.put(t, fmt.Sprintf("key/%04d", i), value)
	}
	id := e.settled(t, 3)[0].ID
	for _, victim := range []string{"target", "owner", "source"} {
		s := e.find(t, id)
		from := ""
		for _, name := range s.Voters() {
			if name != s.Owner.Name {
				from = name
			}
		}
		to := ""
		for _, m := range c.Members {
			if !slices.Contains(s.Voters(), m.Name) {
				to = m.Name
			}
		}
		e.must(t, "shard", "move", "--no-wait", fmt.Sprint(id), from, to)
		m := member(c, map[string]string{"target": to, "owner": s.Owner.Name, "source": from}[victim])
		require.NoError(t, m.Kill())
		testcluster.Eventually(t, func(ctx context.Context) error {
			_, err := e.cli.Put(ctx, "key/alive", victim)
			return err
		})
		require.NoError(t, m.Start())
		require.NoError(t, m.WaitHealthy(testcluster.Context(t)))
		now := e.settled(t, 3)[0]
		if !slices.Contains(now.Voters(), to) || slices.Contains(now.Voters(), from) {
			t.Errorf("after the %s (%s) was killed the move from %s to %s did not go on: %+v", victim, m.Name, from, to, now)
		}
		got := e.get(t, "key/0", clientv3.WithPrefix())
		if len(got.Kvs) != 200 {
			t.Fatalf("%d of 200 keys are left", len(got.Kvs))
		}
		for _, kv := range got.Kvs {
			if string(kv.Value) != value {
				t.Fatalf("%s has changed", kv.Key)
			}
		}
	}

	// A move whose target is unresponsive can be canceled.
	s := e.find(t, id)
	to, from := "", s.Voters()[0]
	for _, m := range c.Members {
		if !slices.Contains(s.Voters(), m.Name) {
			to = m.Name
		}
	}
	m := member(c, to)
	require.NoError(t, m.Pause())
	defer m.Resume()
	out, err := e.kvctl(t, "shard", "move", "--no-wait", fmt.Sprint(id), from, to)
	if err != nil {
		t.Skipf("the paused member was found out before the move began: %v\n%s", err, out)
	}
	if out := e.must(t, "shard", "cancel", fmt.Sprint(id)); !strings.Contains(out, "Cancelled: move "+from+" to "+to) {
		t.Errorf("cancel: %s", out)
	}
	if now := e.find(t, id); !slices.Equal(now.Voters(), s.Voters()) {
		t.Errorf("after the cancelled move: %+v, was %+v", now, s)
	}
}
