package kubernetes

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/apiserver/pkg/storage"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// node is an API server with an informer. wrote holds the writes that it has acknowledged.
type node struct {
	name         string
	server       storage.Interface
	below, above *counted // the requests of the cache, and those of the informer
	wrote, told  *record
	// synced is the result of lists when the informer had synced.
	synced []int64
}

func startNode(p *controlPlane, m *cluster.Member) *node {
	n := &node{name: m.Name, wrote: newRecord()}
	n.server, n.below = apiServerOver(p.t, p.transport(m))
	n.above = &counted{Interface: n.server}
	n.told, _, _ = inform(p.t.Context(), p.t, n.above)
	n.synced = n.lists()
	return n
}

// lists counts the lists of the cache and of the informer. Both may resume a watch: etcd ends
// watches while it has no leader, and the cache ends a watch that falls behind.
func (n *node) lists() []int64 { return []int64{n.below.lists.Load(), n.above.lists.Load()} }

// history returns all changes up to a version, from the store instead of the cache.
func (n *node) history(t *testing.T, last int64) (all []change) {
	options := storage.ListOptions{ResourceVersion: "1", Recursive: true, Predicate: storage.Everything}
	events, err := n.below.Interface.Watch(testcluster.Context(t), resource, options)
	require.NoError(t, err)
	defer events.Stop()
	for event := range events.ResultChan() {
		require.NotEqual(t, watch.Error, event.Type, "%v", event.Object)
		if all = append(all, changeOf(event.Type, event.Object)); all[len(all)-1].Version >= last {
			return all
		}
	}
	t.Fatalf("the history ends at version %d of %d", newest(all), last)
	return nil
}

// awaitWrites waits until each node has completed more writes.
func awaitWrites(t *testing.T, when string, nodes ...*node) {
	t.Helper()
	var goals []int
	for _, n := range nodes {
		goals = append(goals, len(n.wrote.now())+50)
	}
	for i, n := range nodes {
		n.wrote.await(testcluster.Context(t), t, fmt.Sprintf("writes of %s %s", n.name, when), goals[i])
	}
}

// requireNothingMissed checks that the store has every write that was acknowledged so far, and that
// each informer has received every change once and in order, without listing again.
func requireNothingMissed(t *testing.T, when string, nodes []*node) {
	t.Helper()
	var acknowledged []change
	for _, n := range nodes {
		acknowledged = append(acknowledged, n.wrote.now()...)
	}
	// The history also has the writes that took effect although their response was lost.
	history := nodes[0].history(t, newest(acknowledged))
	stored := map[change]bool{}
	for _, c := range history {
		stored[c] = true
	}
	require.Empty(t, slices.DeleteFunc(slices.Clone(acknowledged), func(c change) bool { return stored[c] }), "lost writes %s", when)
	for _, n := range nodes {
		what := fmt.Sprintf("the informer of %s %s", n.name, when)
		testcluster.Eventually(t, func(context.Context) error {
			if seen := newest(n.told.now()); seen < newest(history) {
				return fmt.Errorf("%s is at version %d of %d", what, seen, newest(history))
			}
			return nil
		})
		require.Equal(t, n.synced, n.lists(), "%s: lists of the cache and of the informer", what)
		require.Equal(t, history, n.told.await(testcluster.Context(t), t, what, len(history))[:len(history)], what)
	}
	t.Logf("%s: %d changes, %d of them acknowledged", when, len(history), len(acknowledged))
}

// TestInformersSeeEveryWriteOnceWhileKvdReplacesEtcdAndGoesBack follows docs/replace-etcd.md on
// three control plane nodes, adds a fourth member, and restores a snapshot into etcd. The API
// servers and their writers run throughout.
func TestInformersSeeEveryWriteOnceWhileKvdReplacesEtcdAndGoesBack(t *testing.T) {
	p := initControlPlane(t)
	p.join(p.etcd)
	p.join(p.etcd)
	original := p.identity()
	var nodes []*node
	for _, m := range p.Members {
		nodes = append(nodes, startNode(p, m))
	}

	var writers sync.WaitGroup
	writing, finish := context.WithCancel(t.Context())
	defer writers.Wait()
	defer finish()
	for i, n := range nodes {
		// A write may fail when its member stops, and must fail while the store is fenced.
		writers.Go(func() { write(writing, n.server, i, n.wrote, func(error) {}) })
	}
	awaitWrites(t, "on etcd", nodes...)

	first, others := p.Members[2], p.Members[:2]
	require.NoError(t, first.Stop(testcluster.Context(t)))
	p.adopt(first)
	require.NoError(t, first.WaitLog(testcluster.Context(t), "adopting etcd: waiting for other members"))
	awaitWrites(t, "while one member waits", nodes[:2]...)
	// With open watches, a graceful stop of both members would take 14 seconds.
	require.NoError(t, (&cluster.Cluster{Members: others}).KillAll())
	p.adopt(others...)
	p.awaitHealthy()
	awaitWrites(t, "on kvd", nodes...)
	requireNothingMissed(t, "after the conversion", nodes)
	require.Equal(t, original, p.identity())

	fourth := startNode(p, p.join(testcluster.Kvd.Path(t)))
	awaitWrites(t, "on four members", nodes...)
	requireNothingMissed(t, "after the fourth member has joined", nodes)
	last := newest(nodes[0].wrote.now())
	require.Equal(t, nodes[0].history(t, last), fourth.history(t, last), "the history on the fourth member")

	p.fence()
	contents, replaced := p.contents(), p.identity()
	p.restoreIntoEtcd()
	require.Equal(t, contents, p.contents())
	for _, id := range p.identity() {
		require.NotContains(t, replaced, id, "etcd must have new cluster and member IDs")
	}
	p.kvctl("alarm", "disarm")
	p.awaitHealthy()
	awaitWrites(t, "on etcd again", nodes...)
	finish()
	writers.Wait()
	requireNothingMissed(t, "after the return to etcd", nodes)
}
