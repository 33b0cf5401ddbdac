package api

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/tap"

	"github.com/kvd-io/kvd/admission"
)

// beginBacklog begins many writes. It returns a function that ends half of them late, every second
// one with a timeout.
func beginBacklog(t *testing.T, s *admission.Shedder) (timeOut func()) {
	backlog := make([]admission.ShedderWrite, 1000)
	for i := range backlog {
		backlog[i] = s.Begin()
	}
	return func() {
		time.Sleep(time.Second)
		for i, w := range backlog[:500] {
			time.Sleep(time.Millisecond)
			w.End(t.Context(), []error{nil, rpctypes.ErrGRPCTimeout}[i%2])
		}
	}
}

func TestBacklogOfRevocationsRejectsOnlyGrants(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShedders(time.Second, zap.NewNop())
		beginBacklog(t, s.revocations)()
		require.True(t, s.rejects(t.Context(), pb.Lease_LeaseGrant_FullMethodName))
		for _, method := range []string{pb.KV_Put_FullMethodName, pb.Lease_LeaseRevoke_FullMethodName, v3lockpb.Lock_Lock_FullMethodName} {
			require.False(t, s.rejects(t.Context(), method), method)
		}
	})
}

func TestOverloadRejectsNewWorkButNotReadsOrCleanup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, puts := &Server{shedders: newShedders(time.Second, zap.NewNop())}, &methodStats{}
		s.stats.all = map[string]*methodStats{pb.KV_Put_FullMethodName: puts}
		call := func(method string) error {
			_, err := s.tap(t.Context(), &tap.Info{FullMethodName: method})
			return err
		}
		timeOut := beginBacklog(t, s.writes)
		require.NoError(t, call(pb.KV_Put_FullMethodName), "nothing has timed out")
		timeOut()

		for _, method := range []string{
			pb.KV_Put_FullMethodName, pb.KV_Txn_FullMethodName, pb.Lease_LeaseGrant_FullMethodName, v3lockpb.Lock_Lock_FullMethodName,
		} {
			require.Equal(t, rpctypes.ErrGRPCRequestTooManyRequests, call(method), method)
		}
		require.EqualValues(t, 1, puts.ended[codes.ResourceExhausted].Load())
		for _, method := range []string{
			pb.KV_Range_FullMethodName, pb.KV_DeleteRange_FullMethodName, pb.Lease_LeaseKeepAlive_FullMethodName,
			pb.Lease_LeaseRevoke_FullMethodName, v3lockpb.Lock_Unlock_FullMethodName,
		} {
			require.NoError(t, call(method), method)
		}
	})
}
