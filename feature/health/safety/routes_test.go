package safety

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/shard"
)

var (
	ownedByM2   = &kvdpb.ReplicaStatus{Phase: string(shard.PhaseServing), OwnerMember: 2}
	leasesFail  = []*kvdpb.FailedRoute{{Kind: kvdpb.FailedRoute_LEASES, Shard: 7}}
	passesTrial = responding(&kvdpb.ReachedResponse{Tried: true})
	failsTrial  = responding(&kvdpb.ReachedResponse{Tried: true, FailedRoutes: leasesFail})
)

func responding(r *kvdpb.ReachedResponse) testutil.ConnFunc {
	return func(context.Context, any) (proto.Message, error) { return r, nil }
}

func TestSampleCoversLeasesAndOwnersButNotLostShards(t *testing.T) {
	s := newTestSafety(map[uint64]testutil.ConnFunc{2: passesTrial, 3: passesTrial}, nil)
	var infos []router.ShardInfo
	for id := range uint64(1000) {
		infos = append(infos, router.ShardInfo{Descriptor: &kvdpb.Descriptor{Shard: id}, Status: proto.CloneOf(ownedByM2)})
	}
	infos[0].Status = nil
	infos[1].Status.OwnerMember = 4 // down
	infos[2].Status.OwnerMember, infos[2].Status.AwaitedKeys = 3, [][]byte{{1}}
	infos[500].Status.OwnerMember = 3
	infos[600].Descriptor.Replicas = []*kvdpb.Replica{{Member: 2}}
	infos[999].Descriptor.End = keyspace.Max()
	require.Equal(t, map[uint64]uint64{500: 3, 600: 2, 999: 2}, s.sample(infos))
}

func TestFailedRouteMakesAMemberUnreadyOnlyIfAnotherMemberIsBetter(t *testing.T) {
	for name, c := range map[string]struct {
		peer     testutil.ConnFunc
		failures int
		unready  bool
	}{
		"another member succeeds":    {passesTrial, 2, true},
		"all members fail":           {failsTrial, 2, false},
		"the others do not try":      {responding(&kvdpb.ReachedResponse{}), 2, false},
		"the route has just resumed": {passesTrial, 1, false},
	} {
		s := newTestSafety(map[uint64]testutil.ConnFunc{2: c.peer, 3: failsTrial}, ownedByM2)
		s.cfg.TryRoutes = func(context.Context, []uint64) []*kvdpb.FailedRoute {
			if c.failures--; c.failures < 0 {
				return nil
			}
			return leasesFail
		}
		infos, _, _ := s.cfg.Shards(t.Context())
		if err := s.Outdone(t.Context(), infos); c.unready {
			require.EqualError(t, err, "this member gets no response from the leases in shard 7 (m2)", name)
		} else {
			require.NoError(t, err, name)
		}
	}
}

func TestFaultOfOneMemberIsNamedAndKeepsTheOthersRunning(t *testing.T) {
	for _, c := range []struct {
		m4           testutil.ConnFunc
		problem, why string
		ownerMayStop bool
	}{
		{failsTrial, "m4 gets no response from the leases in shard 7 (m2)", "m4 gets no response from the leases", true},
		{responding(&kvdpb.ReachedResponse{HungMillis: 4000, Unsound: []uint64{1, 7}}), "the disk of m4 hangs", "m4 has a hung disk", false},
		{responding(&kvdpb.ReachedResponse{SlowSyncs: true}), "", "m4 has a slow disk", false},
	} {
		s := newTestSafety(map[uint64]testutil.ConnFunc{2: passesTrial, 3: passesTrial, 4: c.m4}, ownedByM2)
		stop := func(member string) *kvdpb.SafeToStopResponse {
			r, err := s.SafeToStop(t.Context(), &kvdpb.SafeToStopRequest{Members: []string{member}})
			require.NoError(t, err)
			return r
		}
		require.False(t, stop("m3").Safe, c.why)
		require.Contains(t, stop("m3").Why, c.why)
		require.True(t, stop("m4").Safe, c.why)
		require.Equal(t, c.ownerMayStop, stop("m2").Safe, c.why)
		if infos, _, _ := s.cfg.Shards(t.Context()); c.problem != "" {
			faults := s.LookAt(t.Context(), infos, Depth{Tenants: true, Routes: true}).Faults(textutil.HostCluster)
			require.Len(t, faults, 1)
			require.Contains(t, faults[0].What, c.problem)
		}
	}
}

func TestMemberWithHungDiskIsNeverReady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		unready := responding(&kvdpb.ReachedResponse{})
		s := newTestSafety(map[uint64]testutil.ConnFunc{2: unready, 3: unready}, nil)
		s.BecomeReady(t.Context())
		s.cfg.Hung = func() time.Duration { return time.Minute }
		go s.WatchLastResort(t.Context())
		time.Sleep(2 * lastResortAfter)
		require.ErrorIs(t, s.Ready(), errHung)
		r, err := s.Reached(t.Context(), &kvdpb.ReachedRequest{Groups: []uint64{1}, Indexes: []uint64{0}})
		require.NoError(t, err)
		require.Equal(t, []uint64{1}, r.Unsound)
	})
}
