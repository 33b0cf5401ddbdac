package coordinator

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// withStagingGroup runs a test while a group commits the keys a1 and b1. All owners are local.
func withStagingGroup(t *testing.T, test func(*testing.T, *cluster)) {
	withCluster(t, func(t *testing.T, f *cluster) {
		for _, shard := range "abcd" {
			f.owners[shard].Store(1)
		}
		first := f.submit(puts("a1", "b1"))
		sleep(3 * roundTrip / 2)
		test(t, f)
		succeeds(t, first)
	})
}

func (f *cluster) join(req *pb.TxnRequest) <-chan result {
	var r Request
	results := client(&r)
	f.c.Join(r, req)
	synctest.Wait()
	return results
}

func TestSingleShardWriteJoinsTheNextGroupOfItsShard(t *testing.T) {
	withStagingGroup(t, func(t *testing.T, f *cluster) {
		single := f.join(puts("a1", "a2"))
		require.True(t, f.c.WritesKey([]byte("b1")))
		require.True(t, f.c.WritesKeyOf(puts("a3", "a1")))
		require.False(t, f.c.WritesKeyOf(puts("a2")), "writes that have joined must not attract further ones")

		succeeds(t, f.submit(puts("a1", "b1")))
		succeeds(t, single)
		require.Equal(t, []int{1, 2}, f.groupSizes('a'))
		require.EqualValues(t, 1, f.received('a', "stage")[1].GetStage().Joined)
	})
}

func TestSingleShardWriteWaitsForGroupThatIsAboutToUseItsShard(t *testing.T) {
	withStagingGroup(t, func(t *testing.T, f *cluster) {
		succeeds(t, f.submit(puts("a1", "b1")))
		f.submit(puts("a1", "b1"))
		sleep(3 * roundTrip / 2)
		waiting := f.submit(puts("b1", "c1"))
		succeeds(t, f.join(puts("c1")))
		succeeds(t, waiting)
		require.Equal(t, []int{2}, f.groupSizes('c'))
	})
}

func TestSingleShardWriteIsAcknowledgedOnlyAfterItIsApplied(t *testing.T) {
	for _, lose := range []handler{hang, failWith(Refused)} {
		withStagingGroup(t, func(t *testing.T, f *cluster) {
			f.on('a', inTurn(f.execute, func(s step) (*kvdpb.PartReply, error) {
				_, _ = f.execute(s)
				return lose(s)
			}), "decide")
			unconfirmed, other := f.join(puts("a1")), f.join(puts("b1"))
			succeeds(t, f.submit(puts("a1", "b1")))
			require.Less(t, succeeds(t, other).took, 4*roundTrip)
			require.ErrorIs(t, (<-unconfirmed).err, ErrUnknown)
		})
	}
}

func TestSingleShardWriteDoesNotDependOnOtherShards(t *testing.T) {
	for name, next := range map[string]func(*cluster){
		"no further group":           func(*cluster) {},
		"a group in other shards":    func(f *cluster) { f.submit(puts("b2", "d1")) },
		"a group that writes no key": func(f *cluster) { f.submit(failingCompare()) },
		"a group that leaves out the shard's transaction": func(f *cluster) {
			f.on('c', failWith(Refused), "acquire")
			f.submit(puts("a1", "c1"))
			f.submit(puts("b1", "d1"))
		},
		"blocked latches": func(f *cluster) {
			f.on('a', f.withStatus(kvdpb.GroupTxnReply_BLOCKED), "acquire")
			f.submit(puts("a1", "b1"))
		},
		"a transaction that waits for a stalled shard": func(f *cluster) {
			f.on('d', hang, "acquire", "probe")
			f.submit(puts("c1", "d1"))
			f.submit(puts("a1", "c1"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withStagingGroup(t, func(t *testing.T, f *cluster) {
				single := f.join(puts("a1"))
				next(f)
				r := <-single
				require.ErrorIs(t, r.err, ErrRetry)
				require.LessOrEqual(t, r.took, tickInterval)
			})
		})
	}
}

func TestSingleShardWriteIsNotQueuedForIdleShardOrFullCoordinator(t *testing.T) {
	withStagingGroup(t, func(t *testing.T, f *cluster) {
		require.Equal(t, result{err: ErrRetry}, <-f.join(puts("c1")))

		f.on('d', hang, "acquire", "probe")
		cross, single, value := puts("c1", "d1"), puts("a1"), make([]byte, maxShardBytes)
		cross.Success[0].GetRequestPut().Value, single.Success[0].GetRequestPut().Value = value, value
		for range maxAdmittedBytes / len(value) {
			f.submit(cross)
		}
		require.Equal(t, result{err: ErrRetry}, <-f.join(single))
		sleep(time.Minute)
	})
}
