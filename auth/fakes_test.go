package auth

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc/metadata"

	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// fakePlacement holds the committed auth state, and the possibly older state that one member has
// applied.
type fakePlacement struct {
	mu struct {
		sync.Mutex
		committed, local *authstate.State
		cut              bool
		asked            int
	}
}

func newFakePlacement() *fakePlacement {
	f := &fakePlacement{}
	f.mu.committed, f.mu.local = authstate.New(), authstate.New()
	return f
}

func (f *fakePlacement) Auth() *authstate.State {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.local
}

func (f *fakePlacement) Current(ctx context.Context) (ownership.Grant, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.asked++
	if f.mu.cut {
		return ownership.Grant{}, errors.New("cut off")
	}
	return ownership.Grant{First: 1, Reading: ownership.Reading{AuthVersion: f.mu.committed.Version()}}, ctx.Err()
}

func (f *fakePlacement) Barrier(context.Context) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mu.cut {
		return errors.New("cut off")
	}
	f.mu.local = f.mu.committed
	return nil
}

func (f *fakePlacement) ChangeAuth(_ context.Context, cmd *kvdpb.AuthCommand) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	next, _, err := f.mu.committed.Apply(cmd)
	f.mu.committed = next
	return err
}

// catchUp makes the member apply all committed changes.
func (f *fakePlacement) catchUp() { _ = f.Barrier(context.Background()) }

func (f *fakePlacement) setCut(cut bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mu.cut = cut
}

// fixture is a Service on one member. Its helpers change users and roles as an administrator on
// another member would.
type fixture struct {
	t *testing.T
	f *fakePlacement
	s *Service
	// id is the ID of the last command.
	id uint64
}

func newFixture(t *testing.T, change func(*Config)) *fixture {
	w := &fixture{t: t, f: newFakePlacement()}
	cfg := Config{Placement: w.f, Token: "simple", BcryptCost: bcrypt.MinCost, RequestTimeout: time.Second}
	if change != nil {
		change(&cfg)
	}
	var err error
	w.s, err = NewService(cfg)
	require.NoError(t, err)
	t.Cleanup(w.s.Close)
	return w
}

// change commits an auth command. The member does not see it until catchUp.
func (w *fixture) change(c *kvdpb.AuthCommand) {
	w.t.Helper()
	w.id++
	w.f.mu.Lock()
	c.Id, c.Checked = w.id, w.f.mu.committed.Version()
	w.f.mu.Unlock()
	require.NoError(w.t, w.f.ChangeAuth(context.Background(), c))
}

func (w *fixture) user(name, password string, roles ...string) {
	w.t.Helper()
	hash, err := bcrypt.GenerateFromPassword([]byte(password), bcrypt.MinCost)
	require.NoError(w.t, err)
	w.change(&kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_AddUser{AddUser: &kvdpb.AuthPutUser{Name: name, PasswordHash: hash}}})
	for _, r := range roles {
		w.change(&kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_GrantRole{GrantRole: &kvdpb.AuthGrant{User: name, Role: r}}})
	}
}

func (w *fixture) role(name string) {
	w.t.Helper()
	w.change(&kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_AddRole{AddRole: &kvdpb.AuthName{Name: name}}})
}

func (w *fixture) grant(role, key, end string, t kvdpb.AuthPermission_Type) {
	w.t.Helper()
	w.change(&kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_GrantPermission{GrantPermission: &kvdpb.AuthGrantPermission{
		Role: role, Permission: &kvdpb.AuthPermission{Type: t, Key: []byte(key), RangeEnd: []byte(end)}}}})
}

func (w *fixture) revoke(role, key, end string) {
	w.t.Helper()
	w.change(&kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_RevokePermission{RevokePermission: &kvdpb.AuthGrantPermission{
		Role: role, Permission: &kvdpb.AuthPermission{Key: []byte(key), RangeEnd: []byte(end)}}}})
}

func (w *fixture) turn(on bool) {
	w.t.Helper()
	secret := make([]byte, authstate.SecretBytes)
	secret[0] = byte(w.id)
	w.change(&kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_Switch{Switch: &kvdpb.AuthSwitch{On: on, Secret: secret}}})
}

// enableWithUsers enables authentication with two users: root, and alice, whose role r may read and
// write the key k.
func (w *fixture) enableWithUsers() {
	w.t.Helper()
	w.user("root", "rootpw", "root")
	w.role("r")
	w.grant("r", "k", "", kvdpb.AuthPermission_READWRITE)
	w.user("alice", "alicepw", "r")
	w.turn(true)
	w.f.catchUp()
	w.s.Changed()
}

func (w *fixture) token(user, password string) context.Context {
	w.t.Helper()
	token, err := w.s.Authenticate(context.Background(), user, password)
	require.NoError(w.t, err)
	return withToken(token)
}

func withToken(token string) context.Context {
	return metadata.NewIncomingContext(context.Background(), metadata.Pairs("token", token))
}
