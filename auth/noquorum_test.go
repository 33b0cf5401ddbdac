package auth

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// waitingPlacement is a fakePlacement whose Current method blocks while the sequencer is
// unreachable, as a real placement node's does.
type waitingPlacement struct{ *fakePlacement }

func (p waitingPlacement) Current(ctx context.Context) (ownership.Grant, error) {
	g, err := p.fakePlacement.Current(ctx)
	if err != nil {
		<-ctx.Done()
	}
	return g, err
}

func TestMemberWithoutQuorumAuthorizesOnlyRequestsThatNeedNoQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newFixture(t, func(c *Config) {
			c.Placement, c.RequestTimeout = waitingPlacement{c.Placement.(*fakePlacement)}, time.Minute
		})
		defer w.s.Close()
		w.enableWithUsers()
		root, alice := w.token("root", "rootpw"), w.token("alice", "alicepw")
		run := func(ctx context.Context, check Check) error {
			return w.s.RunConfirmed(ctx, check, func(context.Context) error { return nil })
		}

		w.f.setCut(true)
		began := time.Now()
		require.NoError(t, run(reqctx.AllowWithoutQuorum(root), (*Caller).Root), "a request from before the loss was detected")
		require.LessOrEqual(t, time.Since(began), maxRulesAge)
		require.Equal(t, rpctypes.ErrGRPCPermissionDenied, run(reqctx.AllowWithoutQuorum(alice), (*Caller).Root))
		require.Equal(t, rpctypes.ErrGRPCUserEmpty, run(reqctx.AllowWithoutQuorum(t.Context()), read))
		require.Equal(t, rpctypes.ErrGRPCTimeout, run(root, (*Caller).Root))

		// Once the sequencer is reachable again, a revocation that this member has missed is
		// enforced.
		w.revoke("r", "k", "")
		w.f.setCut(false)
		time.Sleep(2 * confirmInterval)
		require.Equal(t, rpctypes.ErrGRPCNoLeader, w.s.Fresh())
		require.Equal(t, rpctypes.ErrGRPCTimeout, run(reqctx.AllowWithoutQuorum(alice), read))
	})
}

func TestTokenIssuedForOldPasswordIsRejectedOnceQuorumReturns(t *testing.T) {
	w := newFixture(t, nil)
	w.enableWithUsers()
	w.f.setCut(true)
	w.change(&kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_ChangePassword{ChangePassword: &kvdpb.AuthPutUser{Name: "alice"}}})
	alone := reqctx.AllowWithoutQuorum(t.Context())
	_, err := w.s.Authenticate(alone, "alice", "wrong")
	require.Equal(t, rpctypes.ErrGRPCAuthFailed, err)
	token, err := w.s.Authenticate(alone, "alice", "alicepw")
	require.NoError(t, err)
	name, err := w.s.CallerName(withToken(token), w.s.Rules())
	require.NoError(t, err)
	require.Equal(t, "alice", name)

	w.f.setCut(false)
	w.f.catchUp()
	_, err = w.request(withToken(token), read)
	require.Equal(t, rpctypes.ErrGRPCInvalidAuthToken, err)
}

func TestJWTLoginNeedsQuorum(t *testing.T) {
	secret := filepath.Join(t.TempDir(), "secret")
	require.NoError(t, os.WriteFile(secret, []byte("top secret"), 0o600))
	w := newFixture(t, func(c *Config) { c.Token = "jwt,sign-method=HS256,priv-key=" + secret })
	w.enableWithUsers()
	w.token("root", "rootpw")
	_, err := w.s.Authenticate(reqctx.AllowWithoutQuorum(t.Context()), "root", "rootpw")
	require.Equal(t, rpctypes.ErrGRPCNoLeader, err)
}
