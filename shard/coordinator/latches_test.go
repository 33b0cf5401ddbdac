package coordinator

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestBlockedTransactionsLatchTogetherInKeyOrder(t *testing.T) {
	withCluster(t, func(t *testing.T, f *cluster) {
		f.on('b', f.withStatus(kvdpb.GroupTxnReply_BLOCKED), "acquire")
		f.on('a', inTurn(f.after(2050*time.Millisecond), f.execute), "latch")
		results := []<-chan result{f.submit(puts("b", "a")), f.submit(puts("b1", "a1")), f.submit(puts("b2", "a2"))}
		sleep(time.Second)
		require.Empty(t, f.received('b', "latch"))
		require.NotEmpty(t, f.received('a', "touch"))
		require.Less(t, succeeds(t, f.submit(puts("a3", "c"))).took, 5*roundTrip)
		for _, r := range results {
			succeeds(t, r)
		}
		latches := f.received('b', "latch")
		require.Len(t, latches, 2)
		require.Len(t, latches[1].GetLatch().Spans, 2)
	})
}

func TestRefusedLatchesAreRetriedWithBackoff(t *testing.T) {
	withCluster(t, func(t *testing.T, f *cluster) {
		f.on('b', f.withStatus(kvdpb.GroupTxnReply_BLOCKED), "acquire")
		f.on('b', failWith(Refused), "latch")
		require.ErrorIs(t, (<-f.submit(puts("a", "b"))).err, ErrRetry)
		require.Less(t, len(f.received('b', "latch")), int(2*timeout/maxRetryDelay))
	})
}

func TestEvaluatedTransactionHandsItsLatchesToTheGroup(t *testing.T) {
	withCluster(t, func(t *testing.T, f *cluster) {
		require.EqualValues(t, base+1, succeeds(t, f.submitEvaluated("a", "b")).revision)
		sleep(time.Second)
		require.Len(t, f.keys, 2)
		require.EqualValues(t, "latches", f.received('b', "acquire")[0].GetAcquire().Txns[0].LatchedBy)
		require.EqualValues(t, "latches", f.received('b', "release")[0].Txn)
	})
}
