package coordinator

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOnlyUnfinishedCrossShardTransactionsAttractWrites(t *testing.T) {
	withCluster(t, func(t *testing.T, f *cluster) {
		cross := f.submit(puts("a1", "b1"))
		require.True(t, f.c.WritesKey([]byte("b1")))
		require.True(t, f.c.WritesKeyOf(puts("a2", "a1")))
		require.False(t, f.c.WritesKeyOf(puts("a2", "a3")))

		single := f.submit(puts("a1"))
		succeeds(t, cross)
		require.False(t, f.c.WritesKey([]byte("a1")), "writes that have joined must not attract further ones")
		succeeds(t, single)
	})
}

func TestTransactionsOfStalledShardAttractNoWrites(t *testing.T) {
	withCluster(t, func(t *testing.T, f *cluster) {
		f.on('b', hang, "acquire", "probe")
		early := f.submit(puts("a1", "b1"))
		joined := f.submit(puts("a1"))
		require.Less(t, succeeds(t, joined).took, 1200*time.Millisecond)
		late := f.submit(puts("a2", "b2"))
		require.False(t, f.c.WritesKeyOf(puts("a1", "a2")))
		require.Error(t, (<-early).err)
		require.Error(t, (<-late).err)
	})
}
