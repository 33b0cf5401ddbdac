package router

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// leaseOwner is a fake shard owner that records the lease calls that it gets. It can act as an
// older release, which does not support LeaseCall.Checked.
type leaseOwner struct {
	old   bool
	calls []*kvdpb.LeaseCall
}

func (o *leaseOwner) Call(_ context.Context, call *kvdpb.LeaseCall, _ ...grpc.CallOption) (*kvdpb.LeaseAnswer, error) {
	if o.old && call.GetChecked() != nil {
		return nil, status.Error(codes.InvalidArgument, "kvd: no step about a lease")
	}
	o.calls = append(o.calls, call)
	return &kvdpb.LeaseAnswer{}, nil
}

// authAt is a sequencer with a fixed auth version.
type authAt struct {
	Placement
	version uint64
}

func (a authAt) TryCurrent() (ownership.Grant, bool) {
	return ownership.Grant{Stamp: ownership.Stamp{AuthVersion: a.version}}, true
}

func TestGatewayChecksAuthForLeaseRequestIfShardOwnerIsTooOldToCheck(t *testing.T) {
	call := &kvdpb.LeaseCall{Step: &kvdpb.LeaseCall_Revoke{Revoke: 7}, Auth: new(uint64)}
	forward := func(owner *leaseOwner, current uint64) error {
		r := &Router{shardClient: &shardClient{cfg: &Config{Placement: authAt{version: current}}}}
		answer, err := r.forwardLease(t.Context(), owner, call)
		require.NoError(t, err)
		return clientError(failureOf(2, answer.Failure))
	}

	owner := &leaseOwner{}
	require.NoError(t, forward(owner, 5), "a current owner checks the version itself")
	require.Len(t, owner.calls, 1)
	require.Same(t, call, owner.calls[0].GetChecked())

	owner = &leaseOwner{old: true}
	require.True(t, auth.IsOld(forward(owner, 5)))
	require.Empty(t, owner.calls)
	require.NoError(t, forward(owner, 0))
	require.Equal(t, []*kvdpb.LeaseCall{call}, owner.calls)
}
