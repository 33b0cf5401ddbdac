package health

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

func TestTrialNamesTheRoutesThatDoNotRespond(t *testing.T) {
	const handedOver, ownerHangs, feedStalls, merged, leases = 2, 3, 4, 5, 6
	for _, leasesHang := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			r := routes{
				shard: func(id uint64) *kvdpb.Descriptor {
					d := &kvdpb.Descriptor{Shard: id, Phase: kvdpb.Descriptor_LIVE, Start: keyspace.Min(), End: keyspace.UserEnd()}
					if id == leases {
						d.End = keyspace.Max()
					} else if id == merged && time.Since(began) > 0 {
						return nil
					}
					return d
				},
				resolve: func(ctx context.Context, _ int64, shards []uint64, answer func(shard.Resolved)) {
					switch id := shards[0]; {
					case id == ownerHangs, id == merged:
						<-ctx.Done()
					case id != handedOver || time.Since(began) > handoverTimeout:
						answer(shard.Resolved{Shard: id, Revision: 1})
					}
				},
				lease: func(ctx context.Context, _ []byte, _ *kvdpb.LeaseCall) (*kvdpb.LeaseAnswer, bool, error) {
					if leasesHang {
						<-ctx.Done()
						return nil, false, ctx.Err()
					}
					return nil, false, rpctypes.ErrGRPCLeaseNotFound
				},
				feed: func(_ context.Context, r shard.Resolved) (uint64, error) {
					if r.Shard == feedStalls {
						return 9, errors.New("no connection")
					}
					return 0, nil
				},
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			want := []*kvdpb.FailedRoute{{Kind: kvdpb.FailedRoute_OWNER, Shard: ownerHangs}, {Kind: kvdpb.FailedRoute_FEED, Shard: feedStalls, Source: 9}}
			if leasesHang {
				want = append(want, &kvdpb.FailedRoute{Kind: kvdpb.FailedRoute_LEASES, Shard: leases})
			}
			require.Equal(t, want, r.try(ctx, []uint64{handedOver, ownerHangs, feedStalls, merged, leases}))
		})
	}
}

func TestProbesShareACheckAndWaitForASlowOneOnlyOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const slow = 3 * time.Second
		var runs atomic.Int64
		failure := errors.New("no route")
		c := &sharedCheck{run: func() error {
			if runs.Add(1) > 2 {
				return nil
			}
			time.Sleep(slow)
			return failure
		}}
		probe := func(want error, takes time.Duration) {
			t.Helper()
			began := time.Now()
			require.Equal(t, want, c.check(t.Context()))
			require.Equal(t, takes, time.Since(began))
		}
		probe(failure, slow)
		probe(failure, 0)
		time.Sleep(failureReuse)
		probe(failure, quickCheck)
		time.Sleep(slow + failureReuse)
		probe(nil, 0)
		require.EqualValues(t, 3, runs.Load())
	})
}

func TestProbeDoesNotPassOnAnEarlierSuccess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		results, failure := make(chan error, 2), errors.New("no route")
		c := &sharedCheck{run: func() error { return <-results }}
		go func() { require.NoError(t, c.check(t.Context())) }()
		synctest.Wait()
		second := make(chan error)
		go func() { second <- c.check(t.Context()) }()
		synctest.Wait()
		results <- nil
		synctest.Wait()
		results <- failure
		require.Equal(t, failure, <-second, "the first run began before this probe")

		time.Sleep(failureReuse)
		results <- nil
		require.NoError(t, c.check(t.Context()))
		results <- failure
		require.Equal(t, failure, c.check(t.Context()))
	})
}
