package api

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc/metadata"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// changingUsers is a placement group in which alice loses her role once changed is set.
type changingUsers struct {
	*fakeUsers
	next    *authstate.State
	changed atomic.Bool
	service *auth.Service
	// onWatch returns the auth version that the sequencer reports to a new watch.
	onWatch func(*changingUsers) uint64
}

func (u *changingUsers) Auth() *authstate.State {
	if u.changed.Load() {
		return u.next
	}
	return u.state
}

func (u *changingUsers) Current(context.Context) (ownership.Grant, error) {
	return ownership.Grant{First: 1, Reading: ownership.Reading{AuthVersion: u.Auth().Version()}}, nil
}

// TryCurrent is called by the hub, after a new watch has passed its permission check.
func (u *changingUsers) TryCurrent() (ownership.Grant, bool) {
	return ownership.Grant{First: 1, Reading: ownership.Reading{AuthVersion: u.onWatch(u)}}, true
}

// watchAsAlice opens a watch stream as the user alice and requests n watches.
func watchAsAlice(t *testing.T, n int, onWatch func(*changingUsers) uint64) pb.Watch_WatchClient {
	users, role := &changingUsers{fakeUsers: newFakeUsers(t), onWatch: onWatch}, &kvdpb.AuthGrant{User: "alice", Role: "root"}
	apply := func(c *kvdpb.AuthCommand) *authstate.State {
		c.Checked = users.state.Version()
		next, _, err := users.state.Apply(c)
		require.NoError(t, err)
		return next
	}
	users.state = apply(&kvdpb.AuthCommand{Id: 100, Change: &kvdpb.AuthCommand_GrantRole{GrantRole: role}})
	users.next = apply(&kvdpb.AuthCommand{Id: 101, Change: &kvdpb.AuthCommand_RevokeRole{RevokeRole: role}})
	service, err := auth.NewService(auth.Config{Placement: users, Token: "simple", BcryptCost: bcrypt.MinCost, RequestTimeout: time.Minute})
	require.NoError(t, err)
	t.Cleanup(service.Close)
	users.service = service
	service.Changed()
	hub := newHub(t, users)
	f := newFixture(t, func(c *Config) { c.Watcher, c.Auth = hub, service })
	token, err := service.Authenticate(t.Context(), "alice", "pw")
	require.NoError(t, err)

	ctx := metadata.AppendToOutgoingContext(t.Context(), rpctypes.TokenFieldNameGRPC, token)
	stream, err := pb.NewWatchClient(f.client.ActiveConnection()).Watch(ctx)
	require.NoError(t, err)
	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}}
	for range n {
		require.NoError(t, stream.Send(&pb.WatchRequest{RequestUnion: create}))
	}
	return stream
}

func requireDenied(t *testing.T, stream pb.Watch_WatchClient, id int64) {
	t.Helper()
	for {
		resp, err := stream.Recv()
		require.NoError(t, err)
		if resp.Canceled {
			require.Equal(t, id, resp.WatchId)
			require.Equal(t, rpctypes.ErrGRPCPermissionDenied.Error(), resp.CancelReason)
			return
		}
	}
}

func TestWatchIsDeniedButStreamStaysOpenIfRoleWasJustRevoked(t *testing.T) {
	stream := watchAsAlice(t, 1, func(u *changingUsers) uint64 {
		u.changed.Store(true)
		return u.next.Version()
	})
	requireDenied(t, stream, -1)
}

// The role is revoked, and all watches are checked, while the sequencer's response to the second
// watch is in transit.
func TestWatchIsCanceledIfRoleIsRevokedDuringItsCreation(t *testing.T) {
	delayed, deliver := context.WithCancel(t.Context())
	defer deliver()
	watches := 0
	stream := watchAsAlice(t, 3, func(u *changingUsers) uint64 {
		if watches++; watches == 2 {
			u.changed.Store(true)
			u.service.Changed()
			<-delayed.Done()
		}
		return u.state.Version()
	})
	requireDenied(t, stream, 0)
	deliver()
	requireDenied(t, stream, 1)
	requireDenied(t, stream, -1)
}
