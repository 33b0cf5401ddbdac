package api

import (
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/kvd-io/kvd/api/codec"
	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/internal/pause"
)

// confirmRetry is the pause between two attempts to confirm the rules after an outage.
const confirmRetry = 100 * time.Millisecond

// outage is one loss of quorum while authentication was enabled.
type outage struct {
	// version is the auth version that this member had when it lost quorum.
	version uint64
}

// onQuorum is called when this member loses or regains quorum.
func (a *authorizer) onQuorum(lost bool) {
	if lost && !a.AuthOff() {
		a.lastOutage.Store(&outage{version: a.Auth.Rules().Version()})
	}
}

// outageStream is a watch stream that continues after an outage only if no user or role has changed
// meanwhile. A member that was partitioned may catch up on the shards before it learns of a
// revocation, and must not send the missed events to a user who has lost access to them.
type outageStream struct {
	grpc.ServerStream
	authorizer *authorizer
	// checked is the last outage that the stream needs no further check for.
	checked *outage
}

func (s *outageStream) SendMsg(m any) error {
	if last := s.authorizer.lastOutage.Load(); last != s.checked {
		if w, ok := m.(*codec.Watch); !ok || len(w.Events) > 0 {
			if err := s.awaitConfirmation(); err != nil {
				return err
			}
			if s.authorizer.Auth.Rules().Version() != last.version {
				return rpctypes.ErrGRPCNoLeader
			}
			s.checked = last
		}
	}
	return s.ServerStream.SendMsg(m)
}

// awaitConfirmation waits until the sequencer has confirmed this member's rules.
func (s *outageStream) awaitConfirmation() error {
	// Drop the stream's token, which may have expired.
	ctx := metadata.NewIncomingContext(s.Context(), nil)
	for {
		err := s.authorizer.RunConfirmed(ctx, (*auth.Caller).Anybody, doNothing)
		if !errors.Is(err, rpctypes.ErrGRPCTimeout) {
			return err
		}
		if !pause.For(ctx, confirmRetry) {
			return context.Cause(ctx)
		}
	}
}
