package auth

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func hashOfCost(cost int) []byte { return fmt.Appendf(nil, "$2a$%02d$%053d", cost, 0) }

func TestStoredHashOfAnotherCostIsCheckedUnlessItTakesTooLong(t *testing.T) {
	w := newFixture(t, nil)
	imported, err := bcrypt.GenerateFromPassword([]byte("secret"), bcrypt.MinCost+1)
	require.NoError(t, err)
	for name, hash := range map[string][]byte{"bob": imported, "eve": hashOfCost(31)} {
		w.change(&kvdpb.AuthCommand{Change: &kvdpb.AuthCommand_AddUser{AddUser: &kvdpb.AuthPutUser{Name: name, PasswordHash: hash}}})
	}
	w.enableWithUsers()
	w.token("bob", "secret")
	for _, name := range []string{"bob", "eve"} {
		_, err = w.s.Authenticate(t.Context(), name, "guess")
		require.Equal(t, rpctypes.ErrGRPCAuthFailed, err, name)
	}
}

func TestCostlyHashesDoNotBlockTheLoginsOfOtherTenants(t *testing.T) {
	costly, other := newFixture(t, nil).s.hasher, newFixture(t, nil).s.hasher
	ctx, cancel := context.WithCancel(t.Context())
	var logins sync.WaitGroup
	for range cap(cores) {
		logins.Go(func() { _, _ = costly.matches(ctx, hashOfCost(31), "guess") })
	}
	for len(cores) < cap(cores) {
		runtime.Gosched()
	}
	ok, err := other.matches(t.Context(), other.decoy, "decoy")
	require.NoError(t, err)
	require.True(t, ok)
	cancel()
	logins.Wait()
	require.Empty(t, cores)
}
