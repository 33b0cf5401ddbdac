package coordinator

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// forEachOutage runs a test for each way in which shard b can be unavailable.
func forEachOutage(t *testing.T, test func(*testing.T, *cluster)) {
	for name, h := range map[string]handler{"silent": hang, "refusing": failWith(Refused), "busy": replyWith(&kvdpb.PartReply{Busy: true})} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, f *cluster) {
				f.on('b', h, "acquire", "probe")
				test(t, f)
			})
		})
	}
}

func TestUnavailableShardDelaysHealthyShardsOnlyOnce(t *testing.T) {
	forEachOutage(t, func(t *testing.T, f *cluster) {
		f.submit(puts("a", "b"))
		require.Less(t, succeeds(t, f.submit(puts("a", "c"))).took, time.Second+2*tickInterval)
		for range 100 {
			f.submit(puts("a", "b"))
			sleep(time.Second / 2)
			require.Equal(t, 2*roundTrip, succeeds(t, f.submit(puts("a", "c"))).took)
		}
		require.Len(t, f.received('b', "acquire"), 1)
		require.Less(t, len(f.received('b', "probe")), int(time.Minute/maxRetryDelay))
	})
}

func TestTransactionsResumeAfterFailover(t *testing.T) {
	forEachOutage(t, func(t *testing.T, f *cluster) {
		r := f.submit(puts("a", "b"))
		sleep(1500 * time.Millisecond)
		f.owners['b'].Store(3)
		f.on('b', nil, "acquire", "probe")
		require.Less(t, succeeds(t, r).took, 2*time.Second+tickInterval)
		require.EqualValues(t, 1, f.received('b', "acquire")[1].GetAcquire().Priority)
	})
}

func TestLatchesAreNotHeldWhileShardIsUnavailable(t *testing.T) {
	forEachOutage(t, func(t *testing.T, f *cluster) {
		f.submit(puts("a", "b"))
		r := <-f.submitEvaluated("a", "b")
		require.ErrorIs(t, r.err, ErrRetry)
		require.LessOrEqual(t, r.took, 2*time.Second+tickInterval)
	})
}

func TestSlowShardCommits(t *testing.T) {
	withCluster(t, func(t *testing.T, f *cluster) {
		f.on('b', f.after(1500*time.Millisecond), "acquire", "stage", "probe")
		succeeds(t, f.submit(puts("a", "b")))
		require.NotEmpty(t, f.received('a', "touch"))
	})
}

// The reservation of a local owner never expires.
func TestLateReservationIsReleased(t *testing.T) {
	withCluster(t, func(t *testing.T, f *cluster) {
		f.owners['b'].Store(1)
		f.on('b', inTurn(f.after(2*timeout), f.execute), "acquire")
		f.submit(puts("a", "b"))
		sleep(3 * timeout)
		require.Empty(t, f.held)
	})
}

func TestOwnerErrorReachesWaitingClient(t *testing.T) {
	withCluster(t, func(t *testing.T, f *cluster) {
		f.on('b', inTurn(failWith(Refused), failWith(Failed)), "acquire", "probe")
		require.ErrorIs(t, (<-f.submit(puts("a", "b"))).err, deliveryError(Failed))
	})
}

func TestLocalCoordinatorUsesOnlyLocalOwners(t *testing.T) {
	withCluster(t, func(t *testing.T, f *cluster) {
		f.localOnly = true
		f.owners['a'].Store(1)
		f.owners['b'].Store(1)
		f.on('b', inTurn(failWith(Refused), f.execute), "acquire")
		succeeds(t, f.submit(puts("a", "b")))
		require.ErrorIs(t, (<-f.submit(puts("a", "c"))).err, ErrRetry)
		sleep(time.Second)
		for _, s := range f.steps {
			require.EqualValues(t, 1, s.member)
		}
	})
}

func TestLeasesAreRegisteredOutsideGroups(t *testing.T) {
	for _, c := range []struct {
		probe handler
		err   error
	}{
		{nil, nil},
		{replyWith(&kvdpb.PartReply{MissingLeases: []int64{7}}), rpctypes.ErrGRPCLeaseNotFound},
		{failWith(Unknown), ErrRetry},
		{failWith(Failed), deliveryError(Failed)},
		{hang, context.DeadlineExceeded},
	} {
		withCluster(t, func(t *testing.T, f *cluster) {
			f.on('b', inTurn(f.withStatus(kvdpb.GroupTxnReply_UNREGISTERED), f.execute), "acquire")
			f.on('b', c.probe, "probe")
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			req := puts("a", "b")
			req.Success[1].GetRequestPut().Lease = 7
			leased := f.submitAs(Request{Ctx: ctx}, req)
			require.Equal(t, 3*roundTrip, succeeds(t, f.submit(puts("a", "b"))).took)
			require.ErrorIs(t, (<-leased).err, c.err)
			require.Equal(t, []int64{7}, f.received('b', "probe")[0].GetProbe().Leases)
		})
	}
}
