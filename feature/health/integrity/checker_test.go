package integrity

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// The hash that a majority of all replicas report counts as correct. If no hash has a majority, the
// hash of the owner's replica counts as correct.
func TestMajorityDeterminesDivergedReplicas(t *testing.T) {
	for _, c := range []struct {
		name     string
		replicas int
		hashes   hashes
		diverged []uint64
		alone    bool
	}{
		{"all the same", 3, hashes{1: 7, 2: 7, 3: 7}, nil, false},
		{"one differs", 3, hashes{1: 7, 2: 7, 3: 8}, []uint64{3}, false},
		{"the owner differs", 3, hashes{1: 9, 2: 7, 3: 7}, []uint64{1}, true},
		{"one is not there", 3, hashes{1: 7, 2: 8}, []uint64{2}, true},
		{"all differ", 3, hashes{1: 7, 2: 8, 3: 9}, []uint64{2, 3}, true},
		{"two of two", 2, hashes{1: 7, 2: 8}, []uint64{2}, true},
		{"two of five that can be asked agree", 5, hashes{1: 7, 2: 8, 3: 8}, []uint64{2, 3}, true},
		{"three of five", 5, hashes{1: 7, 2: 8, 3: 8, 4: 8}, []uint64{1}, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			found := comparison{own: 1, replicas: c.replicas, hashes: c.hashes}
			want := map[uint64]bool{}
			for _, member := range c.diverged {
				want[member] = true
			}
			require.Equal(t, want, found.wrong())
			require.Equal(t, c.alone, found.alone())
			// The same rule applies if the keys match and only the lease records differ.
			found = comparison{own: 1, replicas: c.replicas, hashes: hashes{1: 5, 2: 5, 3: 5}, leases: c.hashes}
			require.Equal(t, want, found.wrong())
			require.Equal(t, c.alone, found.alone())
		})
	}
	// A replica whose lease records cannot be compared does not count as diverged.
	found := comparison{own: 1, replicas: 3, hashes: hashes{1: 7, 2: 7, 3: 7}, leases: hashes{1: 9}}
	require.Empty(t, found.wrong())
	require.False(t, found.alone())
}
