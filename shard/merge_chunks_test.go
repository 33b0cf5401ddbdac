package shard

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/shard/shardstate"
)

func TestMergeChunksFitTheLinkWithoutDelayingHeartbeats(t *testing.T) {
	const election = 4 * chunkTimeGoal
	// copyOver returns the limit of a chunk's size after a long copy.
	copyOver := func(bytesPerSecond int, roundTrip time.Duration) int {
		size := shardstate.ChunkBytes / chunkSizeRange
		for range 20 {
			took := roundTrip + time.Duration(size)*time.Second/time.Duration(bytesPerSecond)
			require.Less(t, took, election, "a chunk of %d bytes at %d bytes per second", size, bytesPerSecond)
			size = nextChunkSize(size, took, chunkTimeGoal)
		}
		return size
	}
	require.Less(t, copyOver(32<<10, time.Millisecond), shardstate.ChunkBytes)
	require.Less(t, copyOver(128<<10, 100*time.Millisecond), shardstate.ChunkBytes)
	require.Equal(t, shardstate.ChunkBytes, copyOver(100<<20, 100*time.Millisecond))
}
