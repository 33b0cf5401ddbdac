package api

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"golang.org/x/crypto/bcrypt"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/feature/diagnostics"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// fakeUsers is a fake placement group with authentication enabled and the users root and alice.
type fakeUsers struct {
	state *authstate.State
	cut   atomic.Bool
}

func newFakeUsers(t *testing.T) *fakeUsers {
	f := &fakeUsers{state: authstate.New()}
	hash, err := bcrypt.GenerateFromPassword([]byte("pw"), bcrypt.MinCost)
	require.NoError(t, err)
	for i, c := range []*kvdpb.AuthCommand{
		{Change: &kvdpb.AuthCommand_AddUser{AddUser: &kvdpb.AuthPutUser{Name: "root", PasswordHash: hash}}},
		{Change: &kvdpb.AuthCommand_AddUser{AddUser: &kvdpb.AuthPutUser{Name: "alice", PasswordHash: hash}}},
		{Change: &kvdpb.AuthCommand_GrantRole{GrantRole: &kvdpb.AuthGrant{User: "root", Role: "root"}}},
		{Change: &kvdpb.AuthCommand_Switch{Switch: &kvdpb.AuthSwitch{On: true, Secret: make([]byte, authstate.SecretBytes)}}},
	} {
		c.Id, c.Checked = uint64(i+1), f.state.Version()
		next, _, err := f.state.Apply(c)
		require.NoError(t, err)
		f.state = next
	}
	return f
}

func (f *fakeUsers) Auth() *authstate.State { return f.state }

func (f *fakeUsers) Current(ctx context.Context) (ownership.Grant, error) {
	if f.cut.Load() {
		<-ctx.Done()
		return ownership.Grant{}, ctx.Err()
	}
	return ownership.Grant{First: 1, Reading: ownership.Reading{AuthVersion: f.state.Version()}}, nil
}

func (f *fakeUsers) Barrier(context.Context) error { return nil }

func (f *fakeUsers) ChangeAuth(context.Context, *kvdpb.AuthCommand) error {
	return errors.New("no changes here")
}

func TestOnlyRootChangesTheLogLevel(t *testing.T) {
	users := newFakeUsers(t)
	service, err := auth.NewService(auth.Config{Placement: users, Token: "simple", BcryptCost: bcrypt.MinCost, RequestTimeout: 10 * time.Millisecond})
	require.NoError(t, err)
	defer service.Close()
	level := zap.NewAtomicLevelAt(zap.InfoLevel)
	f := newFixture(t, func(c *Config) {
		c.Auth = service
		withDebug(c, diagnostics.DebugConfig{Level: &level})
	})
	defer http.DefaultClient.CloseIdleConnections()
	token := func(user string) string {
		token, err := service.Authenticate(context.Background(), user, "pw")
		require.NoError(t, err)
		return token
	}
	put := func(token, level string) int {
		req, err := http.NewRequest(http.MethodPut, "http://"+f.addr+"/config/local/log", strings.NewReader(`{"level":"`+level+`"}`))
		require.NoError(t, err)
		if token != "" {
			req.Header.Set("Authorization", token)
		}
		resp, err := http.DefaultClient.Do(req)
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
		return resp.StatusCode
	}
	require.Equal(t, 401, put("", "fatal"))
	require.Equal(t, 401, put("wrong.1", "fatal"))
	require.Equal(t, 403, put(token("alice"), "fatal"))
	require.Equal(t, zap.InfoLevel, level.Level())
	code, body := f.request(http.MethodGet, "/config/local/log", "")
	require.Equal(t, 200, code, body)
	require.Equal(t, 200, put(token("root"), "warn"))
	require.Equal(t, 200, put("Bearer "+token("root"), "debug"))
	require.Equal(t, zap.DebugLevel, level.Level())

	// Root can change the log level even without a sequencer, which is when logs matter most.
	known := token("root")
	users.cut.Store(true)
	require.Equal(t, 200, put(known, "error"))
	require.Equal(t, http.StatusServiceUnavailable, put("", "fatal"))
	require.Equal(t, zap.ErrorLevel, level.Level())
}
