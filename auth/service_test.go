package auth

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

func read(c *Caller) error { return c.Read([]byte("k"), nil) }

// request runs a request and compares its auth version with the committed one, as a shard's owner
// would. It returns the version under which the request ran.
func (w *fixture) request(ctx context.Context, check Check) (version uint64, err error) {
	err = w.s.Run(ctx, check, func(ctx context.Context) error {
		version = Version(ctx)
		g, _ := w.f.Current(ctx)
		if version != g.Reading.AuthVersion {
			return ownership.ErrOldAuth
		}
		return nil
	})
	return version, err
}

// A member that has not applied a permission change yet must not allow or deny any request based on
// the old permissions.
func TestStalePermissionsNeverDecideARequest(t *testing.T) {
	w := newFixture(t, nil)
	w.enableWithUsers()
	alice := w.token("alice", "alicepw")
	_, err := w.request(alice, read)
	require.NoError(t, err)

	w.revoke("r", "k", "")
	time.AfterFunc(20*time.Millisecond, func() { w.f.catchUp(); w.s.Changed() })
	_, err = w.request(alice, read)
	require.Equal(t, rpctypes.ErrGRPCPermissionDenied, err)

	w.grant("r", "k", "", kvdpb.AuthPermission_READ)
	time.AfterFunc(20*time.Millisecond, func() { w.f.catchUp(); w.s.Changed() })
	v, err := w.request(alice, read)
	require.NoError(t, err)
	require.Equal(t, w.f.Auth().Version(), v)

	// If the member never applies the change, the request times out.
	w.revoke("r", "k", "")
	_, err = w.request(alice, read)
	require.Equal(t, rpctypes.ErrGRPCTimeout, err)
}

// Authentication is enforced even on a member that has not applied the change yet.
func TestEnablingAuthTakesEffectImmediately(t *testing.T) {
	w := newFixture(t, nil)
	_, err := w.request(context.Background(), read)
	require.NoError(t, err)
	w.user("root", "rootpw", "root")
	w.turn(true)
	require.True(t, w.s.Off())
	time.AfterFunc(20*time.Millisecond, func() { w.f.catchUp(); w.s.Changed() })
	_, err = w.request(context.Background(), read)
	require.Equal(t, rpctypes.ErrGRPCUserEmpty, err)
	// RunConfirmed asks the sequencer on behalf of requests that never reach a shard.
	w.turn(false)
	w.f.catchUp()
	w.turn(true)
	time.AfterFunc(20*time.Millisecond, func() { w.f.catchUp(); w.s.Changed() })
	err = w.s.RunConfirmed(context.Background(), (*Caller).Root, func(context.Context) error { return nil })
	require.Equal(t, rpctypes.ErrGRPCUserEmpty, err)
}

func TestRequestsSucceedWithoutSequencerWhileAuthIsDisabled(t *testing.T) {
	w := newFixture(t, nil)
	require.NoError(t, w.s.Run(context.Background(), (*Caller).Root, func(context.Context) error { return nil }))
	require.Zero(t, w.f.mu.asked)
	// A member that cannot reach the sequencer still serves local requests.
	w.f.setCut(true)
	require.NoError(t, w.s.RunConfirmed(context.Background(), (*Caller).Root, func(context.Context) error { return nil }))
}

// A member keeps serving serializable reads and watches while the sequencer is unreachable. It
// rejects them if the sequencer is reachable and has newer users or roles.
func TestSerializableReadsFailOnlyIfMemberKnowsItsPermissionsAreStale(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFixture(t, nil)
		defer w.s.Close()
		require.NoError(t, w.s.Fresh())
		w.enableWithUsers()
		require.NoError(t, w.s.Fresh())
		time.Sleep(time.Minute)
		require.NoError(t, w.s.Fresh(), "news come by themselves")
		w.f.setCut(true)
		for range 100 {
			time.Sleep(confirmInterval / 10)
			require.NoError(t, w.s.Fresh())
		}
		w.f.setCut(false)
		time.Sleep(2 * confirmInterval)
		require.NoError(t, w.s.Fresh())
		w.revoke("r", "k", "")
		time.Sleep(maxRulesAge + 2*confirmInterval)
		require.Equal(t, rpctypes.ErrGRPCNoLeader, w.s.Fresh())
	})
}

func TestAuthenticateIssuesTokenOnlyForCorrectPassword(t *testing.T) {
	w := newFixture(t, nil)
	_, err := w.s.Authenticate(context.Background(), "alice", "alicepw")
	require.Equal(t, rpctypes.ErrGRPCAuthNotEnabled, err)
	w.enableWithUsers()
	w.change(&kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_AddUser{AddUser: &kvdpb.AuthPutUser{Name: "nopw", NoPassword: true}}})
	for _, c := range []struct{ user, password string }{{"alice", "wrong"}, {"alice", ""}, {"nobody", "x"}, {"nopw", ""}, {"nopw", "decoy"}} {
		_, err = w.s.Authenticate(context.Background(), c.user, c.password)
		require.Equal(t, rpctypes.ErrGRPCAuthFailed, err, "%v", c)
	}
	_, err = w.request(w.token("alice", "alicepw"), read)
	require.NoError(t, err)
}

// While the password hashing queue is full, further logins are rejected but other requests succeed.
func TestPasswordHashingDoesNotBlockOtherRequests(t *testing.T) {
	w := newFixture(t, nil)
	w.enableWithUsers()
	alice := w.token("alice", "alicepw")
	for range cap(w.s.hasher.slots) {
		w.s.hasher.slots <- struct{}{}
	}
	var wg sync.WaitGroup
	ctx, cancel := context.WithCancel(context.Background())
	for range maxPendingHashes {
		wg.Go(func() { _, _ = w.s.hasher.matches(ctx, nil, "x") })
	}
	require.Eventually(t, func() bool { return len(w.s.hasher.waiting) == maxPendingHashes }, time.Minute, time.Millisecond)
	_, err := w.request(alice, read)
	require.NoError(t, err)
	_, err = w.s.Authenticate(context.Background(), "alice", "alicepw")
	require.Equal(t, rpctypes.ErrGRPCRequestTooManyRequests, err)
	cancel()
	wg.Wait()
}

func TestUserAdministrationRequiresRoot(t *testing.T) {
	w := newFixture(t, nil)
	w.enableWithUsers()
	root, alice := w.token("root", "rootpw"), w.token("alice", "alicepw")
	add := &pb.AuthUserAddRequest{Name: "bob", Password: "bobpw"}
	require.Equal(t, rpctypes.ErrGRPCPermissionDenied, w.s.AddUser(alice, add))
	require.Equal(t, rpctypes.ErrGRPCUserEmpty, w.s.AddUser(context.Background(), add))
	require.NoError(t, w.s.AddUser(root, add))
	w.f.catchUp()
	require.Equal(t, rpctypes.ErrGRPCUserAlreadyExist, w.s.AddUser(root, add))
	w.token("bob", "bobpw")
	require.NoError(t, w.s.ChangePassword(root, &pb.AuthUserChangePasswordRequest{Name: "bob", Password: "other"}))
	_, err := w.s.Authenticate(context.Background(), "bob", "bobpw")
	require.Equal(t, rpctypes.ErrGRPCAuthFailed, err)
	bob := w.token("bob", "other")
	require.Error(t, w.s.AddUser(root, &pb.AuthUserAddRequest{Name: "long", Password: string(make([]byte, 73))}))

	seen := func(ctx context.Context, check Check) error {
		return w.s.Look(ctx, check, func(*authstate.State) error { return nil })
	}
	require.NoError(t, seen(bob, func(c *Caller) error { return c.Self("bob") }))
	require.Equal(t, rpctypes.ErrGRPCPermissionDenied, seen(bob, func(c *Caller) error { return c.Self("alice") }))
	require.NoError(t, seen(alice, func(c *Caller) error { return c.Has("r") }))
	require.Equal(t, rpctypes.ErrGRPCPermissionDenied, seen(bob, func(c *Caller) error { return c.Has("r") }))
	require.NoError(t, w.s.Turn(root, false))
	w.f.catchUp()
	require.True(t, w.s.Off())
	require.NoError(t, w.s.Turn(context.Background(), true))
}

func TestCertificateCommonNameIdentifiesUser(t *testing.T) {
	w := newFixture(t, func(c *Config) { c.ClientCertAuth = true })
	w.enableWithUsers()
	chain := []*x509.Certificate{{Subject: pkix.Name{CommonName: "alice"}}}
	ctx := peer.NewContext(context.Background(),
		&peer.Peer{AuthInfo: credentials.TLSInfo{State: tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{chain}}}})
	_, err := w.request(ctx, read)
	require.NoError(t, err)
	_, err = w.request(ctx, (*Caller).Root)
	require.Equal(t, rpctypes.ErrGRPCPermissionDenied, err)
	// A token takes precedence over the common name, and the JSON gateway's own certificate
	// authenticates no user.
	_, err = w.request(metadata.NewIncomingContext(ctx, metadata.Pairs("token", "wrong.1")), read)
	require.Equal(t, rpctypes.ErrGRPCInvalidAuthToken, err)
	_, err = w.request(metadata.NewIncomingContext(ctx, metadata.Pairs(gatewayHeader, "*/*")), read)
	require.Equal(t, rpctypes.ErrGRPCUserEmpty, err)

	off := newFixture(t, nil)
	off.enableWithUsers()
	_, err = off.request(ctx, read)
	require.Equal(t, rpctypes.ErrGRPCUserEmpty, err)
}

func TestTokenIsAcceptedInTokenOrAuthorizationHeader(t *testing.T) {
	w := newFixture(t, nil)
	w.enableWithUsers()
	token, err := w.s.Authenticate(context.Background(), "alice", "alicepw")
	require.NoError(t, err)
	for _, md := range []metadata.MD{
		metadata.Pairs("token", token), metadata.Pairs("authorization", token), metadata.Pairs("authorization", "Bearer "+token),
	} {
		_, err := w.request(metadata.NewIncomingContext(context.Background(), md), read)
		require.NoError(t, err, "%v", md)
	}
}
