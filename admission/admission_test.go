package admission

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/shard/ownership"
)

// appliedUsers is a member's copy of the users and roles.
type appliedUsers struct {
	auth.Placement
	state atomic.Pointer[authstate.State]
}

func (u *appliedUsers) Auth() *authstate.State { return u.state.Load() }

// Current is called only by the service's background check.
func (u *appliedUsers) Current(ctx context.Context) (ownership.Grant, error) {
	<-ctx.Done()
	return ownership.Grant{}, ctx.Err()
}

func TestWriteIsNotRetriedOnceMemberLearnsOfFence(t *testing.T) {
	users := &appliedUsers{}
	users.state.Store(authstate.New())
	service, err := auth.NewService(auth.Config{Placement: users, Token: "simple", BcryptCost: bcrypt.MinCost, RequestTimeout: time.Minute})
	require.NoError(t, err)
	defer service.Close()
	c := &Control{Auth: service}
	execute := func(ctx context.Context) error {
		if !auth.Fenced(ctx) {
			users.state.Store(users.Auth().WithFence(true))
			return ownership.ErrOldAuth
		}
		return nil
	}
	require.ErrorIs(t, c.RunKV(t.Context(), &pb.DeleteRangeRequest{Key: []byte("missing")}, execute), rpctypes.ErrGRPCCorrupt)
	require.NoError(t, c.RunKV(t.Context(), &pb.RangeRequest{Key: []byte("a")}, execute), "reads continue until the cutover")
}
