package coordinator

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/shard/ownership"
)

func TestWaitingTransactionsShareGroups(t *testing.T) {
	withCluster(t, func(t *testing.T, f *cluster) {
		var results []<-chan result
		for range maxShardTxns + 4 {
			results = append(results, f.submit(puts("a", "b")))
		}
		require.NoError(t, f.c.Drain(t.Context()))
		for i, r := range results {
			require.Len(t, r, 1)
			require.EqualValues(t, base+1+i, succeeds(t, r).revision)
		}
		require.Equal(t, []int{1, maxShardTxns, 3}, f.groupSizes('a'))
		require.Len(t, f.received('b', "stage"), 3)
	})
}

func TestWaitingTransactionClaimsOnlyItsOwnShards(t *testing.T) {
	withCluster(t, func(t *testing.T, f *cluster) {
		f.submit(puts("a", "b"))
		waiting, later, unrelated := f.submit(puts("b", "c")), f.submit(puts("c", "d")), f.submit(puts("e", "f"))
		require.Less(t, succeeds(t, waiting).revision, succeeds(t, later).revision)
		require.Equal(t, 2*roundTrip, succeeds(t, unrelated).took)
	})
}

func TestAlternatingAuthVersionsStillShareGroups(t *testing.T) {
	withCluster(t, func(t *testing.T, f *cluster) {
		f.submit(puts("a", "b"))
		for range 5 {
			f.submit(puts("a", "b"))
			f.submitAs(Request{Auth: ownership.AuthExempt}, puts("a", "b"))
		}
		sleep(time.Second)
		require.Equal(t, []int{1, 5, 5}, f.groupSizes('a'))
	})
}

func TestGroupSizeCountsValuesAndRangeEnds(t *testing.T) {
	long := []byte(strings.Repeat("a", maxShardBytes*2/5))
	value, rangeEnd := puts("a", "b"), puts("a", "b")
	value.Success[0].GetRequestPut().Value = long
	rangeEnd.Compare = []*pb.Compare{{Key: []byte("a"), RangeEnd: long}}
	for _, req := range []*pb.TxnRequest{value, rangeEnd} {
		withCluster(t, func(t *testing.T, f *cluster) {
			for range 4 {
				f.submit(req)
			}
			sleep(time.Second)
			require.Equal(t, []int{1, 2, 1}, f.groupSizes('a'))
		})
	}
}

func TestTransactionsThatNoGroupCanTakeAreRejected(t *testing.T) {
	withCluster(t, func(t *testing.T, f *cluster) {
		wide := &pb.TxnRequest{Compare: []*pb.Compare{{Key: []byte{1}, RangeEnd: []byte{maxGroupShards + 2}}}}
		require.ErrorIs(t, (<-f.submit(wide)).err, ErrLarge)
		require.ErrorIs(t, (<-f.submit(puts(strings.Repeat("a", maxPartBytes/2)))).err, ErrLarge)
		require.ErrorIs(t, (<-f.submitEvaluated()).err, rpctypes.ErrGRPCEmptyKey)
		require.ErrorIs(t, (<-f.submitEvaluated("b", "a")).err, ErrRetry)
		require.Empty(t, f.steps)
	})
}

func TestFullQueueRejectsTransactions(t *testing.T) {
	withCluster(t, func(t *testing.T, f *cluster) {
		req := failingCompare()
		req.Success[0].GetRequestPut().Value = make([]byte, 1<<20)
		for range maxAdmittedBytes>>20 - 1 {
			require.Empty(t, f.submit(req))
		}
		require.ErrorIs(t, (<-f.submit(req)).err, rpctypes.ErrGRPCRequestTooManyRequests)
	})
}

func TestWaitEndsWithCancellationTimeoutAndShutdown(t *testing.T) {
	withCluster(t, func(t *testing.T, f *cluster) {
		f.on('b', failWith(Refused), "acquire", "probe")
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, (<-f.submitAs(Request{Ctx: ctx}, puts("a", "b"))).err, context.DeadlineExceeded)

		r := <-f.submit(puts("a", "b"))
		require.ErrorIs(t, r.err, ErrRetry)
		require.InDelta(t, timeout, r.took, float64(tickInterval))

		time.AfterFunc(time.Second, f.stop)
		r = <-f.submit(puts("a", "b"))
		require.ErrorIs(t, r.err, ErrRetry)
		require.LessOrEqual(t, r.took, time.Second+tickInterval)
	})
}
