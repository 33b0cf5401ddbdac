package e2e

import (
	"context"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/load"
	"github.com/kvd-io/kvd/tests/internal/probe"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// startSteady starts a steady load through e.cli, which must be the only writer of its keys. Every
// request must succeed, and a watch must deliver every write once and in order.
func (e *env) startSteady(t *testing.T, o load.SteadyOptions) (s *load.Steady, finish func()) {
	t.Helper()
	o.Exclusive = true
	s, err := load.StartSteady(t.Context(), []*clientv3.Client{e.cli}, o)
	require.NoError(t, err)
	return s, func() {
		t.Helper()
		figures, err := s.Finish()
		load.Print(t.Output(), figures)
		require.NoError(t, err)
	}
}

// putSteadyKeys writes a value to all keys of the steady load.
func (e *env) putSteadyKeys(t *testing.T, value string) {
	t.Helper()
	for i := range load.Keys {
		e.put(t, load.Key(i), value)
	}
}

// count returns the number of keys with a prefix.
func (e *env) count(t *testing.T, prefix string) int {
	t.Helper()
	return int(e.get(t, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly()).Count)
}

// settled waits until every shard has n replicas, an owner and no operation in progress.
func (e *env) settled(t *testing.T, n int) []cluster.Shard {
	t.Helper()
	var all []cluster.Shard
	testcluster.EventuallyWithin(t, time.Minute, func(context.Context) error {
		all = e.shards(t)
		return probe.Settled(all, n)
	})
	return all
}

// member finds a member by name.
func member(c *cluster.Cluster, name string) *cluster.Member {
	for _, m := range c.Members {
		if m.Name == name {
			return m
		}
	}
	return nil
}

// noise returns n incompressible bytes, which depend only on n.
func noise(n int) string {
	rng := rand.New(rand.NewPCG(1, uint64(n)))
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(rng.Uint32())
	}
	return string(b)
}
