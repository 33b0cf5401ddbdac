package e2e

import (
	"fmt"
	"slices"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestWatchOnTwoRemoteShardsDeliversEventsWhileOneIsIdle checks that a watch on a member without
// replicas delivers one shard's writes, while another watched shard is idle and its log grows
// without events.
func TestWatchOnTwoRemoteShardsDeliversEventsWhileOneIsIdle(t *testing.T) {
	e := startKvd(t, cluster.Options{Members: 4, Args: []string{"--initial-split-keys=m"}})
	c := e.cluster
	e.must(t, "cluster", "settings", "set", "balance-replicas", "off")
	idle := e.settled(t, 3)[1]
	var far *cluster.Member
	for _, m := range c.Members {
		if !slices.Contains(idle.Voters(), m.Name) {
			far = m
		}
	}
	ctx := testcluster.Context(t)
	e.put(t, "z", "0")
	cli := testcluster.Dial(t, clientv3.Config{Endpoints: []string{far.ClientURL}})
	events := cli.Watch(ctx, "a", clientv3.WithFromKey(), clientv3.WithCreatedNotify())
	if resp := <-events; !resp.Created {
		t.Fatalf("the first response is %v", resp)
	}
	for i := range 6 {
		e.must(t, "shard", "transfer", fmt.Sprint(idle.ID), idle.Voters()[i%3])
		rev := e.put(t, "a", fmt.Sprint(i))
		if got, want := collect(t, events, 1), fmt.Sprintf("put a=%d@%d", i, rev); got != want {
			t.Fatalf("got %s, want %s", got, want)
		}
	}
}
