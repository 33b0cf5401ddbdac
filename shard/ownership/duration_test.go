package ownership

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestReadLeaseGrowsWithElectionTimeout(t *testing.T) {
	require.EqualValues(t, 2000, LeaseMillis(5*time.Second))
	require.Zero(t, LeaseMillis(time.Second))
	require.Zero(t, LeaseMillis(100*time.Millisecond), "the default is the minimum")
}

// Whatever lease durations the members declare, a new owner serves only after every earlier read
// lease has expired.
func TestNewOwnerWaitsForPreviousOwnersReadLeaseDuration(t *testing.T) {
	durations := []uint32{0, 800, 2000}
	for _, first := range durations {
		for _, unserved := range durations {
			for _, last := range durations {
				var s State
				claim := func(member uint64, millis uint32) {
					r, _ := s.ApplyClaim(&kvdpb.Claim{PreviousEpoch: s.Epoch, Member: member, Replica: member, Incarnation: 1, ReadLeaseMillis: millis})
					require.Equal(t, None, r)
					s = FromProto(s.Proto())
				}
				claim(1, first)
				require.Equal(t, None, s.ApplyServing(1))
				lease := Lease{Epoch: 1, SeqEpoch: 1, Duration: s.ReadLease()}
				claim(2, unserved)
				claim(3, last)
				wait := s.WaitOut()
				for at := time.Duration(0); at < 3*time.Second; at += 50 * time.Millisecond {
					stamp := Reading{SeqEpoch: 1, Reading: at}
					require.NotEqual(t, lease.Covers(stamp, 1), wait.Observe(stamp), "%d, %d, %d ms at %v", first, unserved, last, at)
				}
			}
		}
	}
}
