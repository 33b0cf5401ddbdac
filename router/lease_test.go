package router

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// leaseOwner is a replica that records the lease call that it gets.
type leaseOwner struct {
	fakeReplica
	call *kvdpb.LeaseCall
}

func (o *leaseOwner) Lease(_ context.Context, call *kvdpb.LeaseCall) (*kvdpb.LeaseAnswer, error) {
	o.call = call
	return &kvdpb.LeaseAnswer{}, nil
}

type oneReplica struct {
	Replicas
	replica Replica
}

func (o oneReplica) Replica(uint64) (Replica, bool) { return o.replica, true }

func TestOwnerReceivesAuthVersionOfPlainAndWrappedLeaseCall(t *testing.T) {
	call := &kvdpb.LeaseCall{Step: &kvdpb.LeaseCall_Revoke{Revoke: 7}, Auth: new(uint64(5))}
	for _, sent := range []*kvdpb.LeaseCall{call, {Step: &kvdpb.LeaseCall_Checked{Checked: call}}} {
		owner := &leaseOwner{}
		_, err := (&leaseServer{replicas: oneReplica{replica: owner}}).Call(t.Context(), sent)
		require.NoError(t, err)
		require.Same(t, call, owner.call)
	}
}
