package clusterstate

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestOnlyFirstBootstrapEntryIsApplied(t *testing.T) {
	s := NewState()
	want(t, invalid, do(s, &kvdpb.PlacementInit{ClusterId: 77}))
	want(t, none, do(s, testInit(t, 3)))
	require.EqualValues(t, 2, s.WindowEnd, "a fresh cluster is at revision 1 and allots 2 first")
	require.EqualValues(t, 3, s.NextShard)
	before := proto.CloneOf(s.Proto())
	want(t, none, do(s, testInit(t, 3)))
	other := testInit(t, 3)
	other.ClusterId = 78
	want(t, invalid, do(s, other))
	require.True(t, proto.Equal(before, s.Proto()))
}

func TestInvalidBootstrapEntryIsRejected(t *testing.T) {
	for name, spoil := range map[string]func(*kvdpb.PlacementInit){
		"no cluster id":      func(c *kvdpb.PlacementInit) { c.ClusterId = 0 },
		"no members":         func(c *kvdpb.PlacementInit) { c.Members = nil },
		"same member twice":  func(c *kvdpb.PlacementInit) { c.Members[1].Id = 1 },
		"same replica twice": func(c *kvdpb.PlacementInit) { c.Members[1].Replica = 1 },
		"gap":                func(c *kvdpb.PlacementInit) { c.Shards[0].End = keyspace.User([]byte("c")) },
		"no end":             func(c *kvdpb.PlacementInit) { c.Shards = c.Shards[:1] },
		"same shard twice":   func(c *kvdpb.PlacementInit) { c.Shards[1].Shard = 2 },
		"placement's id":     func(c *kvdpb.PlacementInit) { c.Shards[1].Shard = 1 },
		"stranger":           func(c *kvdpb.PlacementInit) { c.Shards[1].Replicas[0].Member = 9 },
		"no replicas":        func(c *kvdpb.PlacementInit) { c.Shards[1].Replicas = nil },
		"ids used up":        func(c *kvdpb.PlacementInit) { c.Shards[1].Shard = ^uint64(0) },
	} {
		t.Run(name, func(t *testing.T) {
			c := testInit(t, 3, "m")
			spoil(c)
			s := NewState()
			want(t, invalid, do(s, c))
			require.True(t, proto.Equal(NewState().Proto(), s.Proto()))
		})
	}
}

func TestOnlyServingSequencerCanReserveOrReleaseRevisions(t *testing.T) {
	s := servingState(t, 3)
	require.EqualValues(t, 100, s.WindowEnd)
	want(t, stale, do(s, &kvdpb.ExtendWindow{Epoch: 2, End: 300}))
	want(t, none, do(s, &kvdpb.ExtendWindow{Epoch: 1, Seq: 0, End: 200}))
	want(t, stale, do(s, &kvdpb.ExtendWindow{Epoch: 1, Seq: 0, End: 300}))
	want(t, none, do(s, &kvdpb.ExtendWindow{Epoch: 1, Seq: 1, End: 150}))
	want(t, invalid, do(s, &kvdpb.PlacementRelease{Epoch: 1, NextRevision: 151}))
	want(t, none, do(s, &kvdpb.PlacementRelease{Epoch: 1, NextRevision: 42,
		Answers: []*kvdpb.SequencerAnswer{{Member: 2, Number: 7, First: 41, Count: 1}}}))
	require.EqualValues(t, 42, s.WindowEnd, "the successor goes on where the releaser stopped")
	want(t, stale, do(s, &kvdpb.ExtendWindow{Epoch: 1, Seq: 2, End: 300}))
	want(t, deposed, do(s, &kvdpb.CompactHistory{Revision: 3}))

	want(t, none, do(s, &kvdpb.Claim{PreviousEpoch: 1, Member: 2, Replica: 2, Incarnation: 20}))
	require.False(t, s.Own.MustWait)
	want(t, stale, do(s, &kvdpb.ExtendWindow{Epoch: 2, End: 300}))
	require.EqualValues(t, 42, s.WindowEnd, "an epoch that does not serve moves no window")
	require.Len(t, s.released.Answers, 1, "kept until the successor serves")
	want(t, none, do(s, &kvdpb.PlacementServing{Epoch: 2, WindowEnd: 300}))
	want(t, stale, do(s, &kvdpb.PlacementServing{Epoch: 2, WindowEnd: 400}))
	require.Nil(t, s.released)
	require.EqualValues(t, 300, s.WindowEnd)
}

func TestCompactionRejectsFutureAndAlreadyCompactedRevisions(t *testing.T) {
	s := servingState(t, 3)
	want(t, invalid, do(s, &kvdpb.CompactHistory{Revision: 100}))
	res := want(t, none, do(s, &kvdpb.CompactHistory{Revision: 10}))
	require.EqualValues(t, 10, res.CompactRevision)
	for _, r := range []int64{10, 9, 0, -1} {
		res = want(t, compacted, do(s, &kvdpb.CompactHistory{Revision: r}))
		require.EqualValues(t, 10, res.CompactRevision)
	}
	want(t, invalid, do(s, &kvdpb.ExtendWindow{Epoch: 1, End: 10}))
	want(t, invalid, do(s, &kvdpb.PlacementRelease{Epoch: 1, NextRevision: 10}))
	cmd := Command(&kvdpb.CompactHistory{Revision: 20})
	want(t, deposed, s.Apply(cmd))
	require.EqualValues(t, 10, s.compactRevision)
}

// An ownership claim whose PreviousEpoch is no longer the current epoch is rejected. See case 11 in
// tests/interleavings.md.
func TestOwnershipClaimWithOutdatedEpochIsRejected(t *testing.T) {
	s := servingState(t, 3)
	want(t, none, do(s, &kvdpb.Claim{PreviousEpoch: 1, Member: 2, Replica: 2, Incarnation: 20}))
	before := s.Own
	want(t, stale, do(s, &kvdpb.Claim{PreviousEpoch: 1, Member: 3, Replica: 3, Incarnation: 30}))
	want(t, invalid, do(s, &kvdpb.Claim{PreviousEpoch: 2, Member: 3, Replica: 3}))
	require.Equal(t, before, s.Own)
}

func TestUpdateMemberChangesNameButNotPeerURLs(t *testing.T) {
	s := servingState(t, 3)
	v := s.version
	m := &kvdpb.Member{Id: 2, Name: "two", ClientUrls: []string{"http://c:2379"}, PeerUrls: []string{"ignored"}}
	want(t, none, do(s, &kvdpb.UpdateMember{Member: m}))
	require.Equal(t, v+1, s.version)
	require.Equal(t, []string{"http://m2:2380"}, s.Members[2].PeerUrls)
	require.Equal(t, "two", s.Members[2].Name)
	want(t, none, do(s, &kvdpb.UpdateMember{Member: m}))
	require.Equal(t, v+1, s.version, "nothing changed")
	want(t, notFound, do(s, &kvdpb.UpdateMember{Member: &kvdpb.Member{Id: 9}}))
	want(t, notFound, do(s, &kvdpb.UpdateMember{}))
}

func TestSplitTakesEffectOnceMajorityHasNewShardsData(t *testing.T) {
	s := servingState(t, 3, "m")
	key := keyspace.User([]byte("c"))
	want(t, notFound, do(s, &kvdpb.BeginSplit{Parent: 9, Generation: 1, Key: key}))
	want(t, stale, do(s, &kvdpb.BeginSplit{Parent: 2, Generation: 2, Key: key}))
	for _, k := range [][]byte{nil, keyspace.Min(), keyspace.User([]byte("m")), keyspace.User([]byte("z")), {0x03}, {0}} {
		want(t, invalid, do(s, &kvdpb.BeginSplit{Parent: 2, Generation: 1, Key: k}))
	}
	res := want(t, none, do(s, &kvdpb.BeginSplit{Parent: 2, Generation: 1, Key: key}))
	child := res.Descriptor_
	require.EqualValues(t, 4, child.Shard)
	require.EqualValues(t, 2, child.Generation)
	require.Equal(t, kvdpb.Descriptor_SEEDING, child.Phase)
	require.Len(t, child.Initial, 3)
	v := s.version
	again := want(t, none, do(s, &kvdpb.BeginSplit{Parent: 2, Generation: 1, Key: key}))
	require.True(t, proto.Equal(child, again.Descriptor_), "asked for again, the same child")
	require.Equal(t, v, s.version)
	want(t, stale, do(s, &kvdpb.BeginSplit{Parent: 2, Generation: 1, Key: keyspace.User([]byte("d"))}))
	want(t, invalid, do(s, &kvdpb.BeginSplit{Parent: 4, Generation: 2, Key: keyspace.User([]byte("d"))}))

	m := s.View(nil, 1).Map
	require.EqualValues(t, 2, m.Lookup(key).Shard, "seeding: still the parent's")
	require.Len(t, m.Seeding(), 1)
	want(t, invalid, do(s, &kvdpb.ConfirmSeed{Child: 4, Member: 9}))
	want(t, notFound, do(s, &kvdpb.ConfirmSeed{Child: 2, Member: 1}))
	want(t, none, do(s, &kvdpb.ConfirmSeed{Child: 4, Member: 3}))
	want(t, stale, do(s, &kvdpb.AbortSplit{Child: 4}))
	want(t, none, do(s, &kvdpb.ConfirmSeed{Child: 4, Member: 3}))
	require.Equal(t, kvdpb.Descriptor_SEEDING, s.Shards[4].Phase, "one member twice is no majority")

	res = want(t, none, do(s, &kvdpb.ConfirmSeed{Child: 4, Member: 1}))
	require.Equal(t, kvdpb.Descriptor_LIVE, res.Descriptor_.Phase)
	require.EqualValues(t, 2, s.Shards[2].Generation)
	require.Equal(t, key, s.Shards[2].End)
	require.EqualValues(t, 2, s.Shards[4].Generation)
	require.NoError(t, s.Check())
	res = want(t, none, do(s, &kvdpb.ConfirmSeed{Child: 4, Member: 2}))
	require.Equal(t, []uint64{1, 2, 3}, res.Descriptor_.Seeded)
	want(t, stale, do(s, &kvdpb.AbortSplit{Child: 4}))
}

func TestShardIDOfAbortedSplitIsNeverReused(t *testing.T) {
	s := servingState(t, 3)
	key := keyspace.User([]byte("c"))
	child := want(t, none, do(s, &kvdpb.BeginSplit{Parent: 2, Generation: 1, Key: key})).Descriptor_
	want(t, none, do(s, &kvdpb.AbortSplit{Child: child.Shard}))
	want(t, none, do(s, &kvdpb.AbortSplit{Child: child.Shard}))
	want(t, notFound, do(s, &kvdpb.AbortSplit{Child: 99}))
	want(t, notFound, do(s, &kvdpb.ConfirmSeed{Child: child.Shard, Member: 1}))
	require.True(t, s.View(nil, 1).Dead(child.Shard))
	next := want(t, none, do(s, &kvdpb.BeginSplit{Parent: 2, Generation: 1, Key: key})).Descriptor_
	require.Greater(t, next.Shard, child.Shard, "an id is never used again")
}

func TestShardSplitIgnoresNonVotingReplicasWhenCountingMajority(t *testing.T) {
	s := NewState()
	in := testInit(t, 4)
	in.Shards[0].Replicas = append(in.Shards[0].Replicas, &kvdpb.Replica{Member: 4, Replica: 9, NonVoting: true})
	want(t, none, do(s, in))
	want(t, none, do(s, &kvdpb.Claim{Member: 1, Replica: 1, Incarnation: 10}))
	want(t, none, do(s, &kvdpb.PlacementServing{Epoch: 1, WindowEnd: 100}))
	child := want(t, none, do(s, &kvdpb.BeginSplit{Parent: 2, Generation: 1, Key: keyspace.User([]byte("c"))})).Descriptor_
	require.True(t, child.Replicas[3].NonVoting)
	require.EqualValues(t, 4, child.Replicas[3].Replica)
	want(t, none, do(s, &kvdpb.ConfirmSeed{Child: child.Shard, Member: 4}))
	want(t, none, do(s, &kvdpb.ConfirmSeed{Child: child.Shard, Member: 1}))
	require.Equal(t, kvdpb.Descriptor_SEEDING, s.Shards[child.Shard].Phase)
	want(t, none, do(s, &kvdpb.ConfirmSeed{Child: child.Shard, Member: 2}))
	require.Equal(t, kvdpb.Descriptor_LIVE, s.Shards[child.Shard].Phase)
}

func TestRangeMapLookupHandlesEmptyMapAndBoundaryKeys(t *testing.T) {
	empty := NewState().View(nil, 0).Map
	require.Nil(t, empty.Lookup(keyspace.Min()))
	require.Empty(t, empty.Overlapping(keyspace.All()))
	require.Nil(t, empty.ByID(2))

	m := servingState(t, 3, "b", "d").View(nil, 0).Map
	require.Equal(t, 3, m.Len())
	require.Nil(t, m.Lookup(keyspace.Max()))
	require.Nil(t, m.Lookup(nil))
	require.Nil(t, m.Lookup([]byte{0}))
	require.EqualValues(t, 4, m.Lookup(keyspace.Internal([]byte("lease"))).Shard)
	shards := func(s keyspace.Span) (ids []uint64) {
		for _, d := range m.Overlapping(s) {
			ids = append(ids, d.Shard)
		}
		return ids
	}
	require.Equal(t, []uint64{2, 3, 4}, shards(keyspace.All()))
	require.Equal(t, []uint64{3}, shards(keyspace.UserSpan([]byte("b"), []byte("d"))))
	require.Equal(t, []uint64{2, 3}, shards(keyspace.UserSpan([]byte("a"), []byte("b\x00"))))
	require.Equal(t, []uint64{3}, shards(keyspace.Key(keyspace.User([]byte("c")))))
	require.Empty(t, shards(keyspace.UserSpan([]byte("d"), []byte("c"))))
	require.Empty(t, shards(keyspace.Span{Start: keyspace.Max(), End: []byte{4}}))
	require.Equal(t, []uint64{2}, shards(keyspace.Span{Start: []byte{0}, End: keyspace.User([]byte("a"))}))
}

func TestClusterStateViewsShareUnchangedData(t *testing.T) {
	s := servingState(t, 3)
	v1 := s.View(nil, 1)
	want(t, none, do(s, &kvdpb.ExtendWindow{Epoch: 1, End: 500}))
	v2 := s.View(v1, 2)
	require.Same(t, v1.Map, v2.Map)
	require.True(t, v2.SameNews(v1), "a window is no news")
	want(t, none, do(s, &kvdpb.CompactHistory{Revision: 7}))
	require.False(t, s.View(v2, 3).SameNews(v2))
	want(t, none, do(s, &kvdpb.UpdateMember{Member: &kvdpb.Member{Id: 1, Name: "new"}}))
	v3 := s.View(v2, 4)
	require.NotSame(t, v1.Map, v3.Map)
	require.Equal(t, "m1", v1.Member(1).Name, "old views stay as they were")
	require.Equal(t, "new", v3.Member(1).Name)
	require.Nil(t, v3.Member(9))
}
