package shard

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/crossshard"
)

func TestInvalidPartIsNotLoggedAndEndsItsReservation(t *testing.T) {
	key := keyspace.User([]byte("a"))
	put := mvcc.Effect{Key: key, Version: 1}
	bulk := mvcc.Effect{Key: key, Tombstone: true, Bulk: &mvcc.BulkDelete{End: keyspace.Key(key).End, Count: 1}}
	for name, c := range map[string]struct {
		effect mvcc.Effect
		change func(*kvdpb.PartStage)
	}{
		"no writes":           {put, func(s *kvdpb.PartStage) { s.Writes = nil }},
		"truncated batch":     {put, func(s *kvdpb.PartStage) { s.Writes.Batch = s.Writes.Batch[:5] }},
		"used revision":       {put, func(s *kvdpb.PartStage) { s.Writes.FirstRevision = 2 }},
		"reversed revisions":  {put, func(s *kvdpb.PartStage) { s.Writes.LastRevision = 2 }},
		"foreign revision":    {put, func(s *kvdpb.PartStage) { s.Writes.FirstRevision, s.Writes.LastRevision = 4, 4 }},
		"no participants":     {put, func(s *kvdpb.PartStage) { s.Participants = nil }},
		"truncated list":      {put, func(s *kvdpb.PartStage) { pack(s); s.PackedParticipants = append(s.PackedParticipants, 1) }},
		"early bulk events":   {bulk, func(s *kvdpb.PartStage) { s.Writes.DeliverWithDecision = false }},
		"key without latch":   {effect: mvcc.Effect{Key: keyspace.User([]byte("b")), Version: 1}},
		"range without latch": {effect: mvcc.Effect{Key: key, Tombstone: true, Bulk: &mvcc.BulkDelete{End: keyspace.User([]byte("c")), Count: 1}}},
		"no version":          {effect: mvcc.Effect{Key: key}},
		"created later":       {effect: mvcc.Effect{Key: key, Version: 2, Create: 9}},
		"gap":                 {effect: mvcc.Effect{Key: key, Version: 1, Gap: true}},
		"deletes a later put": {effect: mvcc.Effect{Key: key, Tombstone: true, Ended: &mvcc.Put{Sub: 5, Version: 1}}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := startShards(t, 1).shards[0]
				await(t, call(r, putReq("z", "v")))
				await(t, call(r, acquireReq("g", []byte("a"))))
				before := r.applied.Load()
				req := stageReq("g", 3, c.effect, wholeShard(), wholeShard())
				if c.change != nil {
					c.change(req.Part.GetStage())
				}
				require.ErrorIs(t, (<-call(r, req)).err, ErrLatchLost)
				require.Equal(t, before, r.applied.Load())
				await(t, call(r, putReq("a", "v")))
				requireNothingWaits(t, r)
			})
		})
	}
}

// pack replaces the participants of s with a packed list.
func pack(s *kvdpb.PartStage) {
	for _, p := range s.Participants {
		s.PackedParticipants = crossshard.AppendParticipant(s.PackedParticipants, crossshard.Participant{Key: p.Start})
	}
	s.Participants = nil
}

// A coordinator of level 10 packs the list of participants only if all owners accept that.
func TestOwnerAcceptsPackedParticipants(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startShards(t, 1).shards[0]
		require.True(t, await(t, call(r, acquireReq("g", []byte("a")))).Part.AcceptsPacked)
		req := stageReq("g", 2, mvcc.Effect{Key: keyspace.User([]byte("a")), Version: 1}, wholeShard(), wholeShard())
		pack(req.Part.GetStage())
		await(t, call(r, req))
	})
}

// With more than 65 shards, only the first shard asks all others for the outcome.
func TestOwnersFinishAVeryWideTransaction(t *testing.T) {
	t.Run("plain", func(t *testing.T) { finishVeryWideTransaction(t, false) })
	t.Run("packed", func(t *testing.T) { finishVeryWideTransaction(t, true) })
}

func finishVeryWideTransaction(t *testing.T, packed bool) {
	synctest.Test(t, func(t *testing.T) {
		var keys []string
		for i := range 66 {
			keys = append(keys, fmt.Sprintf("%02d", i))
		}
		c := startShards(t, 1, keys[1:]...)
		var all []*kvdpb.Descriptor
		for _, r := range c.shards {
			all = append(all, r.Descriptor())
		}
		const none = -1
		for round, missing := range []int{0, 65, none} {
			id, revision := fmt.Sprint("g", round), int64(2+round)
			c.seq.set(func() { c.seq.mu.last = revision })
			c.inquiries.Store(0)
			for i, r := range c.shards {
				if i != missing {
					await(t, call(r, acquireReq(id, []byte(keys[i]))))
					req := stageReq(id, revision, mvcc.Effect{Key: keyspace.User([]byte(keys[i])), Version: 1}, all[i], all...)
					if packed {
						pack(req.Part.GetStage())
					}
					await(t, call(r, req))
				}
			}
			for i, r := range c.shards {
				require.Equal(t, missing == none, await(t, call(r, getReq(keys[i]))).Range.Count == 1, "round %d, shard %d", round, i)
			}
			require.LessOrEqual(t, c.inquiries.Load(), int64(3*len(keys)))
		}
		c.awaitSettled()
	})
}

// An abort that arrives while the part is in flight is logged once the part has applied, and its
// sender repeats it. The shard must release the transaction only once.
func TestPartThatIsAbortedTwiceIsCleanedUpOnlyOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startShards(t, 1).shards[0]
		g := groupOf(r)
		await(t, call(r, acquireReq("g", []byte("a"))))
		g.do(func() { g.mu.hold = true })
		staged := call(r, stageReq("g", 2, mvcc.Effect{Key: keyspace.User([]byte("a")), Version: 1}, wholeShard(), wholeShard()))
		require.ErrorAs(t, (<-call(r, decideReq("g", 0))).err, new(*NotOwnerError))
		g.do(func() { g.mu.committed = len(g.mu.entries) })
		await(t, staged)
		repeated := call(r, decideReq("g", 0))
		g.commitAll()
		await(t, repeated)
		await(t, call(r, decideReq("g", 0)))
		require.Zero(t, await(t, call(r, getReq("a"))).Range.Count)
		await(t, call(r, putReq("a", "v")))

		// Drain returns only if the count of admitted requests is exactly zero, so it detects a
		// double release.
		require.NoError(t, r.tenure.Load().pipeline.Drain(t.Context()))
	})
}
