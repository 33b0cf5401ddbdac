package ownership

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func claim(prev, member, incarnation uint64) *kvdpb.Claim {
	return &kvdpb.Claim{PreviousEpoch: prev, Member: member, Replica: member, Incarnation: incarnation}
}

func mustClaim(t *testing.T, s *State, member, incarnation uint64) (direct bool) {
	t.Helper()
	r, direct := s.ApplyClaim(claim(s.Epoch, member, incarnation))
	require.Equal(t, None, r)
	return direct
}

// Member A holds a read lease. Member B claims ownership, restarts and claims again. B must still
// wait for A's lease to expire, although B was also the previous owner, because its first claim
// never finished that wait.
func TestRestartedOwnerStillWaitsForEarlierReadLease(t *testing.T) {
	var s State
	mustClaim(t, &s, 1, 10)
	require.False(t, s.MustWait, "the first owner of a group has no predecessor")
	require.Equal(t, None, s.ApplyServing(s.Epoch))

	mustClaim(t, &s, 2, 20)
	require.True(t, s.MustWait)
	require.False(t, mustClaim(t, &s, 2, 21), "another incarnation is no direct successor")
	require.True(t, s.MustWait, "the first claim of B never served")
}

// Member B must not release ownership while it still waits for member A's read lease to expire,
// because the next owner C would then skip that wait.
func TestOwnerCannotReleaseShardBeforeItServes(t *testing.T) {
	var s State
	mustClaim(t, &s, 1, 10)
	require.Equal(t, None, s.ApplyServing(1))
	mustClaim(t, &s, 2, 20)
	require.Equal(t, NotServing, s.ApplyRelease(2))
	mustClaim(t, &s, 3, 30)
	require.True(t, s.MustWait)
}

func TestNewOwnerSkipsReadLeaseWaitAfterGracefulRelease(t *testing.T) {
	var s State
	mustClaim(t, &s, 1, 10)
	require.Equal(t, None, s.ApplyServing(1))
	require.Equal(t, None, s.ApplyRelease(1))
	require.Equal(t, Released, s.CheckWrite(1, 0))
	require.Equal(t, Released, s.ApplyServing(1), "a released epoch never serves again")
	mustClaim(t, &s, 2, 20)
	require.False(t, s.MustWait)
}

func TestOwnershipClaimWithStaleEpochIsRejected(t *testing.T) {
	var s State
	mustClaim(t, &s, 1, 10)
	mustClaim(t, &s, 2, 20)
	before := s
	r, _ := s.ApplyClaim(claim(1, 3, 30))
	require.Equal(t, WrongEpoch, r)
	require.Equal(t, before, s)
}

func TestClaimDetectsThatSameProcessOwnedPreviousEpoch(t *testing.T) {
	var s State
	mustClaim(t, &s, 1, 10)
	require.True(t, mustClaim(t, &s, 1, 10))
	mustClaim(t, &s, 2, 20)
	require.False(t, mustClaim(t, &s, 1, 10))
}

func TestWritesNeedCurrentEpochAndNextSequenceNumber(t *testing.T) {
	var s State
	require.Equal(t, WrongEpoch, s.CheckWrite(0, 0), "a group without owner takes no write")
	mustClaim(t, &s, 1, 10)
	require.Equal(t, NotServing, s.CheckWrite(1, 0))
	require.Equal(t, None, s.ApplyServing(1))
	require.Equal(t, None, s.CheckWrite(1, 0))
	s.ApplyWrite()
	require.Equal(t, OutOfSequence, s.CheckWrite(1, 0))
	require.Equal(t, OutOfSequence, s.CheckWrite(1, 2))
	require.Equal(t, None, s.CheckWrite(1, 1))
	mustClaim(t, &s, 1, 10)
	require.Equal(t, WrongEpoch, s.CheckWrite(1, 1))
}

func TestStateProtoRoundTrip(t *testing.T) {
	var s State
	mustClaim(t, &s, 1, 10)
	s.ApplyServing(1)
	s.ApplyWrite()
	mustClaim(t, &s, 2, 20)
	require.Equal(t, s, FromProto(s.Proto()))
	require.Equal(t, State{}, FromProto(nil))
}

func at(seqEpoch uint64, ms int) Reading {
	return Reading{SeqEpoch: seqEpoch, Reading: time.Duration(ms) * time.Millisecond}
}

func TestReadLeaseCoversOnlyItsEpochAndDuration(t *testing.T) {
	l := Lease{Epoch: 5, SeqEpoch: 2, Begin: 1000 * time.Millisecond}
	require.True(t, l.Covers(at(2, 1399), 5))
	require.False(t, l.Covers(at(2, 1400), 5))
	require.False(t, l.Covers(at(2, 1200), 6), "another ownership")
	require.False(t, l.Covers(at(3, 1200), 5), "another sequencer epoch")
	require.False(t, Lease{}.Covers(at(0, 0), 0), "the zero lease covers nothing")
}

func TestNewOwnerMayServeOnceReadLeaseDurationHasPassed(t *testing.T) {
	w := State{MustWait: true}.WaitOut()
	require.False(t, w.Observe(at(2, 100)))
	require.False(t, w.Observe(at(2, 499)))
	require.False(t, w.Observe(at(1, 9000)), "a late answer of a lower epoch is no change")
	require.True(t, w.Observe(at(2, 500)))
	require.True(t, State{MustWait: false}.WaitOut().Ready())
}

func TestNewOwnerStopsWaitingForReadLeasesAfterSequencerFailover(t *testing.T) {
	w := State{MustWait: true}.WaitOut()
	w.NotYetServing(3)
	require.False(t, w.Observe(at(2, 100)), "late answer of the lost sequencer")
	require.True(t, w.Observe(at(3, 5)), "epoch 3 said 'not yet serving' after the claim")

	w = State{MustWait: true}.WaitOut()
	require.False(t, w.Observe(at(2, 100)))
	require.True(t, w.Observe(at(3, 5)), "a reading of a lower epoch came before")

	w = State{MustWait: true}.WaitOut()
	require.False(t, w.Observe(at(3, 5)), "the first reading seen proves nothing")
	require.False(t, w.Observe(at(3, 404)))
	require.True(t, w.Observe(at(3, 405)))
}

// For any sequence of clock readings, a deposed owner's read lease covers only readings from before
// the new owner was ready to serve.
func TestReadLeaseEndsBeforeNewOwnerServes(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		begin := rapid.IntRange(0, 1000).Draw(t, "begin")
		old := Lease{Epoch: 1, SeqEpoch: 1, Begin: time.Duration(begin) * time.Millisecond}
		// The new owner's claim applies after the ReadIndex of the old lease began. So the new
		// owner's first clock reading is at or after the start of the old lease.
		now := begin + rapid.IntRange(0, 500).Draw(t, "gap")
		w := State{MustWait: true}.WaitOut()
		ready := false
		for range rapid.IntRange(1, 20).Draw(t, "readings") {
			ready = ready || w.Observe(at(1, now))
			if ready && old.Covers(at(1, now), 1) {
				t.Fatalf("successor ready at %d ms inside the lease of its predecessor from %d ms", now, begin)
			}
			now += rapid.IntRange(0, 200).Draw(t, "step")
		}
	})
}

// Once SkipsWait is true, it stays true until the next claim. A member may therefore propose
// Serving together with its claim.
func TestSkippingReadLeaseWaitStaysAllowedUntilOwnerChanges(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var s State
		number := func() uint64 { return rapid.Uint64Range(1, 3).Draw(t, "number") }
		apply := func() {
			switch rapid.IntRange(0, 2).Draw(t, "command") {
			case 0:
				s.ApplyServing(s.Epoch)
			case 1:
				s.ApplyRelease(s.Epoch)
			case 2:
				s.ApplyClaim(claim(s.Epoch, number(), number()))
			}
		}
		for range rapid.IntRange(0, 12).Draw(t, "before") {
			apply()
		}
		member := number()
		if !s.SkipsWait(member) {
			return
		}
		for range rapid.IntRange(0, 3).Draw(t, "meanwhile") {
			s.ApplyServing(s.Epoch)
			s.ApplyRelease(s.Epoch)
		}
		require.Equal(t, None, first(s.ApplyClaim(claim(s.Epoch, member, number()))))
		require.False(t, s.MustWait)
	})
}

func first(r Rejection, _ bool) Rejection { return r }
