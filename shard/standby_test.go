package shard

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"pgregory.net/rapid"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/eval"
	"github.com/kvd-io/kvd/shard/ownership"
)

// anyLeases is a fake Leases in which every lease exists.
type anyLeases struct{ noLeases }

func (anyLeases) Register(context.Context, int64, keyspace.Span) error { return nil }

// sessionAuth is the auth version that identifies the migration session of the standbys in these
// tests.
const sessionAuth = 1 << 62

// eventsOfStore returns a store's events between two revisions.
func eventsOfStore(t require.TestingT, r *Replica, from, to int64) (all []*kvdpb.HistoryEvent) {
	sn := r.Store().NewSnapshot()
	defer sn.Close()
	_, err := sn.Events(context.Background(), keyspace.Users(), from, to, 0, func(rev, sub int64, kv *mvccpb.KeyValue, tombstone bool) bool {
		key, ok := keyspace.UserKey(kv.Key)
		require.True(t, ok)
		all = append(all, &kvdpb.HistoryEvent{Revision: rev, Sub: sub, Key: key, Deleted: tombstone,
			Value: kv.Value, Create: kv.CreateRevision, Version: kv.Version, Lease: kv.Lease})
		return true
	})
	require.NoError(t, err)
	return all
}

// thinned returns the events that survive a compaction at a revision. Each key keeps the version
// that was current then. A tombstone survives only at exactly that revision or later.
func thinned(events []*kvdpb.HistoryEvent, at int64) []*kvdpb.HistoryEvent {
	last := map[string]*kvdpb.HistoryEvent{}
	for _, e := range events {
		if e.Revision <= at {
			last[string(e.Key)] = e
		}
	}
	return slices.DeleteFunc(slices.Clone(events), func(e *kvdpb.HistoryEvent) bool {
		return e.Revision <= at && (last[string(e.Key)] != e || (e.Deleted && e.Revision < at))
	})
}

// historySource is the source shard, which clients write to.
type historySource struct {
	*Replica
	tb testing.TB
	t  *rapid.T
}

// write executes a random transaction.
func (s *historySource) write() {
	key := func(what string) []byte { return []byte(rapid.StringMatching(`[a-h][a-c]?`).Draw(s.t, what)) }
	put := func() *pb.PutRequest {
		return &pb.PutRequest{Key: key("key"), Value: []byte(rapid.StringN(0, 4, 8).Draw(s.t, "value")), Lease: rapid.Int64Range(0, 2).Draw(s.t, "lease")}
	}
	drop := func() *pb.DeleteRangeRequest {
		d := &pb.DeleteRangeRequest{Key: key("from")}
		if rapid.Bool().Draw(s.t, "range") {
			d.RangeEnd = key("to")
		}
		return d
	}
	req := &Request{}
	switch rapid.IntRange(0, 3).Draw(s.t, "kind") {
	case 0, 1:
		req.Put = put()
	case 2:
		req.Delete = drop()
	case 3:
		req.Txn = &pb.TxnRequest{}
		used := map[string]bool{}
		for range rapid.IntRange(1, 5).Draw(s.t, "operations") {
			if rapid.IntRange(0, 2).Draw(s.t, "operation") == 0 {
				req.Txn.Success = append(req.Txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: drop()}})
				continue
			}
			if p := put(); !used[string(p.Key)] {
				used[string(p.Key)] = true
				req.Txn.Success = append(req.Txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: p}})
			}
		}
	}
	await(s.tb, call(s.Replica, req))
}

// historyStandby is the standby shard that copies the source's history, or its two halves after a
// split.
type historyStandby struct {
	tb     testing.TB
	t      *rapid.T
	groups []*fakeGroup
	nodes  []*fakeNode
	exact  int64
}

// feed sends events to all shards, with retries.
func (s *historyStandby) feed(events []*kvdpb.HistoryEvent) {
	for i := range s.nodes {
		s.feedOne(i, events)
	}
}

func (s *historyStandby) feedOne(i int, events []*kvdpb.HistoryEvent) {
	all := keyspace.All()
	for {
		answer, err := s.nodes[i].replica.History(context.Background(),
			&kvdpb.HistoryRequest{Start: all.Start, End: all.End, Auth: sessionAuth, Exact: s.exact, Events: events})
		var notOwner *NotOwnerError
		if errors.As(err, &notOwner) || errors.Is(err, ErrSpanMoving) {
			until(s.tb, "an owner", s.nodes[i].replica.Serving)
			continue
		}
		require.NoError(s.t, err)
		require.Equal(s.t, s.nodes[i].replica.Descriptor().Start, answer.Start)
		return
	}
}

// disturb injects a random fault or shard operation.
func (s *historyStandby) disturb() {
	i := rapid.IntRange(0, len(s.nodes)-1).Draw(s.t, "shard")
	n := s.nodes[i]
	switch rapid.IntRange(0, 3).Draw(s.t, "disturbance") {
	case 0:
		s.groups[i].lead(nil)
		s.groups[i].lead(n)
	case 1:
		// Simulate a crash, after which the unflushed entries are replayed.
		s.groups[i].lead(nil)
		n.stop()
		n.cfg.Incarnation++
		n.open()
		s.groups[i].lead(n)
	case 2:
		if len(s.nodes) == 1 {
			s.split(rapid.SampledFrom([]string{"b", "d", "dd", "g"}).Draw(s.t, "split"))
		}
	}
	until(s.tb, "an owner", func() bool { return s.nodes[i].replica.Serving() })
}

func (s *historyStandby) split(key string) {
	parent := s.nodes[0]
	child := wholeShard()
	child.Shard, child.Parent, child.Generation, child.Start = 8, fakeShard, 2, keyspace.User([]byte(key))
	require.NoError(s.t, parent.replica.Split(context.Background(), child, 2, nil))
	require.NoError(s.t, parent.replica.Seed(8, "child"))
	g := newFakeGroup(s.tb)
	n := g.addNode(parent.cfg.Sequencer, func(c *Config) {
		c.Shard, c.Descriptor, c.Dir, c.Engine, c.Leases = 8, child, "child", parent.cfg.Engine, anyLeases{}
	})
	g.lead(n)
	until(s.tb, "the child's owner", n.replica.Serving)
	require.NoError(s.t, parent.replica.SplitDone(context.Background(), 8))
	s.groups, s.nodes = append(s.groups, g), append(s.nodes, n)
}

// equal compares the standby with its source: the keys, counts and events at every revision that
// both have, and the keys attached to leases. At the compaction revision only the state is
// comparable, because a put that the same revision deleted is gone.
func (s *historyStandby) equal(source *Replica, reached int64) {
	ctx := context.Background()
	want := source.Store().NewSnapshot()
	defer want.Close()
	var events []*kvdpb.HistoryEvent
	for _, n := range s.nodes {
		span := n.replica.view.Load().Span.Intersect(keyspace.Users())
		got := n.replica.Store().NewSnapshot()
		for rev := max(s.exact, 1); rev <= reached; rev++ {
			hash, err := want.StateHash(ctx, span, rev)
			require.NoError(s.t, err)
			hashed, err := got.StateHash(ctx, span, min(rev, max(got.LastRevision(), 1)))
			require.NoError(s.t, err)
			require.Equal(s.t, hash, hashed, "revision %d", rev)
		}
		count, err := want.Count(ctx, span, reached)
		require.NoError(s.t, err)
		counted, err := got.Count(ctx, span, 0)
		require.NoError(s.t, err)
		require.Equal(s.t, count, counted)
		if sizes := n.replica.Store().Sizes(); sizes.KeysExact {
			require.Equal(s.t, count, sizes.Keys, "keys are counted as they come and go")
		}
		for lease := range int64(3) {
			var keys, found []string
			require.NoError(s.t, want.Leased(lease, span, func(key []byte) bool { keys = append(keys, string(key)); return true }))
			require.NoError(s.t, got.Leased(lease, span, func(key []byte) bool { found = append(found, string(key)); return true }))
			require.Equal(s.t, keys, found, "lease %d", lease)
		}
		got.Close()
		for _, e := range eventsOfStore(s.t, n.replica, s.exact+1, reached) {
			if span.Contains(keyspace.User(e.Key)) {
				events = append(events, e)
			}
		}
	}
	slices.SortFunc(events, func(a, b *kvdpb.HistoryEvent) int {
		return cmp.Or(cmp.Compare(a.Revision, b.Revision), cmp.Compare(a.Sub, b.Sub))
	})
	text := func(all []*kvdpb.HistoryEvent) (lines []string) {
		for _, e := range all {
			lines = append(lines, fmt.Sprintf("%d/%d %q deleted=%v %q %d %d %d", e.Revision, e.Sub, e.Key, e.Deleted, e.Value, e.Create, e.Version, e.Lease))
		}
		return lines
	}
	require.Equal(s.t, text(eventsOfStore(s.t, source, s.exact+1, reached)), text(events))
}

// A standby matches its source after random writes and faults, also if the early history was
// compacted or events are sent twice.
func TestStandbyMatchesSourceAfterRandomWritesAndFaults(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		source, _, sourceGroup := single(t, func(c *Config) { c.Leases = anyLeases{} })
		defer sourceGroup.close()
		src := &historySource{Replica: source, tb: t, t: rt}
		seq := newFakeSequencer()
		seq.mu.auth = sessionAuth
		g := newFakeGroup(t)
		n := g.addNode(seq, func(c *Config) { c.Leases = anyLeases{} })
		g.lead(n)
		until(t, "serving", n.replica.Serving)
		s := &historyStandby{tb: t, t: rt, groups: []*fakeGroup{g}, nodes: []*fakeNode{n}}
		defer func() {
			// Close in reverse order, because a child's store uses its parent's engine.
			for i := range s.groups {
				s.groups[len(s.groups)-1-i].close()
			}
		}()

		for range rapid.IntRange(0, 20).Draw(rt, "before") {
			src.write()
		}
		_, reached := source.Applied()
		s.exact = rapid.Int64Range(0, reached).Draw(rt, "compacted")
		s.feed(thinned(eventsOfStore(rt, source, 1, reached), s.exact))
		s.equal(source, reached)
		for range rapid.IntRange(0, 8).Draw(rt, "rounds") {
			for range rapid.IntRange(1, 5).Draw(rt, "writes") {
				src.write()
			}
			_, upto := source.Applied()
			again := rapid.Int64Range(s.exact+1, max(reached+1, s.exact+1)).Draw(rt, "from")
			events := eventsOfStore(rt, source, again, upto)
			if rapid.Bool().Draw(rt, "torn") {
				// Simulate a migration process that crashed after it had sent some of the events to
				// only one shard.
				cut := rapid.Int64Range(reached, upto).Draw(rt, "cut")
				part := slices.DeleteFunc(slices.Clone(events), func(e *kvdpb.HistoryEvent) bool { return e.Revision > cut })
				s.feedOne(rapid.IntRange(0, len(s.nodes)-1).Draw(rt, "fed"), part)
			}
			s.disturb()
			s.feed(events)
			reached = upto
			s.equal(source, reached)
		}
	})
}

// A standby rejects History requests of an earlier migration session, or after the cutover, even if
// they have no new events.
func TestStandbyRejectsEventsOfOutdatedMigrationSession(t *testing.T) {
	r, seq, _ := single(t, nil)
	seq.set(func() { seq.mu.auth = sessionAuth })
	all := keyspace.All()
	req := &kvdpb.HistoryRequest{Start: all.Start, End: all.End, Auth: sessionAuth,
		Events: []*kvdpb.HistoryEvent{{Revision: 9, Key: []byte("k"), Value: []byte("v"), Create: 9, Version: 1}}}
	answer, err := r.History(t.Context(), req)
	require.NoError(t, err)
	require.EqualValues(t, 9, answer.Revision)
	seq.set(func() { seq.mu.auth = sessionAuth + 1 })
	_, err = r.History(t.Context(), req)
	require.ErrorIs(t, err, ownership.ErrOldAuth)
	answer, err = r.History(t.Context(), &kvdpb.HistoryRequest{Start: all.Start, End: all.End, Auth: sessionAuth + 1})
	require.NoError(t, err)
	require.EqualValues(t, 9, answer.Revision)

	// A request that does not cover the whole shard is rejected, because the shard would mistake a
	// partial revision for a complete one.
	_, err = r.History(t.Context(), &kvdpb.HistoryRequest{Start: all.Start, End: keyspace.User([]byte("m")), Auth: sessionAuth + 1})
	var wrong *WrongRangeError
	require.ErrorAs(t, err, &wrong)

	// The shard is ahead of the sequencer. Reads that name the sequencer's revision see the state
	// at that revision.
	seq.set(func() { seq.mu.auth, seq.mu.last = 0, 8 })
	get := getReq("k")
	get.ReadRev = 8
	require.Empty(t, await(t, call(r, get)).Range.Kvs)
}

func TestHistoryIsCompressedInTheLog(t *testing.T) {
	g, seq := newFakeGroup(t), newFakeSequencer()
	owner, follower := g.addNode(seq, nil), g.addNode(seq, nil)
	g.lead(owner)
	until(t, "the owner serves", owner.replica.Serving)
	seq.set(func() { seq.mu.auth = sessionAuth })
	all, value := keyspace.All(), bytes.Repeat([]byte("pod"), 100_000)
	_, err := owner.replica.History(t.Context(), &kvdpb.HistoryRequest{Start: all.Start, End: all.End, Auth: sessionAuth,
		Events: []*kvdpb.HistoryEvent{{Revision: 9, Key: []byte("k"), Value: value, Create: 9, Version: 1}}})
	require.NoError(t, err)
	logged := 0
	g.do(func() {
		for _, e := range g.mu.entries {
			logged += len(e.cmd)
		}
	})
	require.Less(t, logged, len(value))
	until(t, "the follower applies the batch", func() bool {
		_, revision := follower.replica.Applied()
		return revision == 9
	})
	require.True(t, bytes.Equal(value, eventsOfStore(t, follower.replica, 9, 9)[0].Value))
}

func TestStandbyRejectsInconsistentSourceEvents(t *testing.T) {
	store := testEngine(t)
	defer store.Close()
	st, err := store.Open("s")
	require.NoError(t, err)
	defer st.Close()
	b := st.NewBatch()
	b.Put(5, 0, &mvcc.Effect{Key: keyspace.User([]byte("a")), Value: []byte("v"), Version: 1})
	require.NoError(t, b.Commit())
	sn := st.NewSnapshot()
	defer sn.Close()
	for name, c := range map[string]struct {
		exact  int64
		events []*kvdpb.HistoryEvent
		why    string
	}{
		"no key":        {0, []*kvdpb.HistoryEvent{{Revision: 9}}, "is empty"},
		"revision zero": {0, []*kvdpb.HistoryEvent{{Key: []byte("b")}}, "out of order"},
		"backwards": {0, []*kvdpb.HistoryEvent{{Revision: 9, Key: []byte("b"), Create: 9, Version: 1},
			{Revision: 8, Key: []byte("c"), Create: 8, Version: 1}}, "out of order"},
		"same place": {0, []*kvdpb.HistoryEvent{{Revision: 9, Key: []byte("b"), Create: 9, Version: 1},
			{Revision: 9, Key: []byte("c"), Create: 9, Version: 1}}, "out of order within"},
		"created later":       {9, []*kvdpb.HistoryEvent{{Revision: 9, Key: []byte("b"), Create: 10, Version: 1}}, "is version 1, created at 10"},
		"no version":          {9, []*kvdpb.HistoryEvent{{Revision: 9, Key: []byte("b"), Create: 9}}, "is version 0"},
		"deletion of nothing": {0, []*kvdpb.HistoryEvent{{Revision: 9, Key: []byte("b"), Deleted: true}}, "was not there"},
		"a version is missing": {0, []*kvdpb.HistoryEvent{{Revision: 9, Key: []byte("a"), Create: 5, Version: 3}},
			"is version 3, created at 5, after version 1"},
		"a deletion is missing": {0, []*kvdpb.HistoryEvent{{Revision: 9, Key: []byte("a"), Create: 9, Version: 1}}, "after version 1, created at 5"},
		"a creation is missing": {0, []*kvdpb.HistoryEvent{{Revision: 9, Key: []byte("b"), Create: 7, Version: 2}}, "was not there"},
		"two puts": {9, []*kvdpb.HistoryEvent{{Revision: 9, Key: []byte("b"), Create: 9, Version: 1},
			{Revision: 9, Sub: 1, Key: []byte("b"), Create: 9, Version: 2}}, "is put twice"},
	} {
		_, err := eval.History(sn, c.events, c.exact)
		var fault *eval.HistoryError
		require.ErrorAs(t, err, &fault, name)
		require.Contains(t, fault.Error(), c.why, name)
	}
	_, err = eval.History(sn, []*kvdpb.HistoryEvent{
		{Revision: 9, Key: []byte("b"), Create: 7, Version: 2}, {Revision: 9, Sub: 4, Key: []byte("c"), Deleted: true},
	}, 9)
	require.NoError(t, err, "where the source was compacted there are gaps")
}
