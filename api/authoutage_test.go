package api

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/api/codec"
	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// revocableUsers is a placement group whose users can change.
type revocableUsers struct {
	*fakeUsers
	current atomic.Pointer[authstate.State]
}

func (u *revocableUsers) Auth() *authstate.State { return u.current.Load() }

func (u *revocableUsers) Current(ctx context.Context) (ownership.Grant, error) {
	for u.cut.Load() {
		time.Sleep(10 * time.Millisecond)
		if ctx.Err() != nil {
			return ownership.Grant{}, ctx.Err()
		}
	}
	return ownership.Grant{First: 1, Reading: ownership.Reading{AuthVersion: u.Auth().Version()}}, nil
}

// partitioned is a test member that cannot reach the sequencer. Its ctx carries the token of the
// user alice, who has the root role.
type partitioned struct {
	*authorizer
	t      *testing.T
	ctx    context.Context
	users  *revocableUsers
	router *fakeRouter
	// older is a watch stream that was opened before the partition.
	older *outageStream
}

func whilePartitioned(t *testing.T, name string, test func(*testing.T, *partitioned)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			p := &partitioned{t: t, users: &revocableUsers{fakeUsers: newFakeUsers(t)}, router: newFakeRouter()}
			p.users.current.Store(p.users.state)
			p.change(&kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_GrantRole{GrantRole: &kvdpb.AuthGrant{User: "alice", Role: "root"}}})
			service, err := auth.NewService(auth.Config{Placement: p.users, Token: "simple", BcryptCost: bcrypt.MinCost})
			require.NoError(t, err)
			defer service.Close()
			token, err := service.Authenticate(t.Context(), "alice", "pw")
			require.NoError(t, err)
			p.ctx = metadata.NewIncomingContext(t.Context(), metadata.Pairs("token", token))
			p.authorizer = &authorizer{Control: &admission.Control{Auth: service}, outages: &outageGuard{
				auth: service, revision: func() int64 { return p.router.rev }, spawn: func(f func(context.Context)) { go f(t.Context()) },
			}}
			p.older = p.watch()
			p.users.cut.Store(true)
			p.outages.spawn(p.outages.run)
			// Wait until the member has noticed the outage, but not so long that quorum counts as
			// lost.
			time.Sleep(2500 * time.Millisecond)
			synctest.Wait()
			test(t, p)
		})
	})
}

func (p *partitioned) change(c *kvdpb.AuthCommand) {
	c.Id, c.Checked = p.users.Auth().Version()+100, p.users.Auth().Version()
	next, _, err := p.users.Auth().Apply(c)
	require.NoError(p.t, err)
	p.users.current.Store(next)
}

func (p *partitioned) revoke() {
	p.change(&kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_RevokeRole{RevokeRole: &kvdpb.AuthGrant{User: "alice", Role: "root"}}})
}

func (p *partitioned) heal() { p.users.cut.Store(false) }

// held starts a call, and checks that it is still waiting after a second.
func (p *partitioned) held(call func() error) <-chan error {
	done := make(chan error, 1)
	go func() { done <- call() }()
	time.Sleep(time.Second)
	require.Empty(p.t, done)
	return done
}

func (p *partitioned) watch() *outageStream { return p.outages.wrapWatch(discardingStream{ctx: p.ctx}) }

func sendEvent(s *outageStream) func() error {
	return func() error { return s.SendMsg(&codec.Watch{Events: [][]byte{{1}}}) }
}

func (p *partitioned) read() error {
	req := &pb.RangeRequest{Key: []byte("k"), Serializable: true}
	raw, err := proto.Marshal(req)
	if err != nil {
		return err
	}
	return p.RunKV(p.ctx, req, func(ctx context.Context) error {
		_, err := outageRouter{p.router, p.outages}.Do(ctx, req, raw)
		return err
	})
}

func (p *partitioned) snapshot() error {
	info := &grpc.StreamServerInfo{FullMethod: pb.Maintenance_Snapshot_FullMethodName, IsServerStream: true}
	return p.interceptStream(nil, discardingStream{ctx: p.ctx}, info, func(_ any, ss grpc.ServerStream) error {
		return ss.SendMsg(&pb.SnapshotResponse{})
	})
}

func TestRevokedUserGetsNoNewDataAfterPartitionHeals(t *testing.T) {
	whilePartitioned(t, "watch", func(t *testing.T, p *partitioned) {
		older, newer := p.held(sendEvent(p.older)), p.held(sendEvent(p.watch()))
		p.revoke()
		p.heal()
		require.ErrorIs(t, <-older, rpctypes.ErrGRPCNoLeader)
		require.ErrorIs(t, <-newer, rpctypes.ErrGRPCNoLeader, "opened during the outage")
		require.NoError(t, sendEvent(p.watch())(), "opened after the outage")
	})
	whilePartitioned(t, "serializable read", func(t *testing.T, p *partitioned) {
		p.router.rev++
		done := p.held(p.read)
		p.revoke()
		p.heal()
		require.ErrorIs(t, <-done, rpctypes.ErrGRPCPermissionDenied)
	})
	whilePartitioned(t, "snapshot", func(t *testing.T, p *partitioned) {
		done := p.held(p.snapshot)
		p.revoke()
		p.heal()
		require.ErrorIs(t, <-done, rpctypes.ErrGRPCPermissionDenied)
	})
}

func TestPermittedUserIsStillServedDuringPartition(t *testing.T) {
	whilePartitioned(t, "watch", func(t *testing.T, p *partitioned) {
		idle := p.watch()
		require.NoError(t, p.older.SendMsg(&codec.Watch{}), "a response without events")
		done := p.held(sendEvent(p.older))
		p.heal()
		require.NoError(t, <-done)
		p.change(&kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_AddUser{AddUser: &kvdpb.AuthPutUser{Name: "bob", NoPassword: true}}})
		require.NoError(t, sendEvent(idle)(), "the users changed only after the outage")
	})
	whilePartitioned(t, "serializable read", func(t *testing.T, p *partitioned) {
		began := time.Now()
		require.NoError(t, p.read())
		p.router.rev++ // a replica catches up within the minority
		require.NoError(t, p.read())
		require.NoError(t, p.read())
		require.Equal(t, confirmTimeout, time.Since(began), "only the first read of the new revision waits")
	})
	whilePartitioned(t, "snapshot", func(t *testing.T, p *partitioned) { require.NoError(t, p.snapshot()) })
}
