package api

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"

	"github.com/kvd-io/kvd/api/codec"
	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/internal/feature/admission"
)

func TestWatchEventsWaitForConfirmedUsersAfterOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		placement := newFakeUsers(t)
		users, err := auth.NewService(auth.Config{Placement: placement, Token: "simple", BcryptCost: bcrypt.MinCost})
		require.NoError(t, err)
		defer users.Close()
		a := &authorizer{Control: &admission.Control{Auth: users}}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		stream := &outageStream{ServerStream: discardingStream{ctx: ctx}, authorizer: a}
		event := &codec.Watch{Events: [][]byte{{1}}}

		placement.cut.Store(true)
		a.onQuorum(true)
		require.NoError(t, stream.SendMsg(&codec.Watch{}), "a response without events")
		sent := make(chan error, 1)
		go func() { sent <- stream.SendMsg(event) }()
		time.Sleep(time.Minute)
		require.Empty(t, sent)
		placement.cut.Store(false)
		require.NoError(t, <-sent)

		// The users have changed during the second outage.
		a.lastOutage.Store(&outage{version: users.Rules().Version() - 1})
		require.ErrorIs(t, stream.SendMsg(event), rpctypes.ErrGRPCNoLeader)
	})
}
