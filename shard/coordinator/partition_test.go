package coordinator

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRemoteShardThatHangsDoesNotBlockUnrelatedTransactions(t *testing.T) {
	for _, owner := range []uint64{1, 2} {
		withCluster(t, func(t *testing.T, f *cluster) {
			for _, shard := range "abc" {
				f.owners[shard].Store(owner)
			}
			f.on('d', inTurn(f.execute, f.after(timeout/2)), "stage")
			// The first transaction makes the others wait, and become ready together.
			first := f.submit(puts("a", "b", "c", "d"))
			remote, unrelated := f.submit(puts("c", "d")), f.submit(puts("a", "b"))
			succeeds(t, first)
			require.Less(t, succeeds(t, unrelated).took, 10*roundTrip)
			succeeds(t, remote)
		})
	}
}

func TestLocalTransactionAddsNoShardToRemoteGroupUntilItHasWaitedOnce(t *testing.T) {
	withCluster(t, func(t *testing.T, f *cluster) {
		for _, shard := range "abc" {
			f.owners[shard].Store(1)
		}
		first := f.submit(puts("a", "b", "c", "d"))
		local, remote := f.submit(puts("b", "c2")), f.submit(puts("c", "d"))
		succeeds(t, first)
		sleep(roundTrip / 2)
		next := f.submit(puts("c", "d"))
		require.EqualValues(t, base+2, succeeds(t, remote).revision)
		require.EqualValues(t, base+3, succeeds(t, local).revision)
		succeeds(t, next)
		require.Equal(t, []int{1, 1, 2}, f.groupSizes('c'))
	})
}
