package api

import (
	"context"

	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// SetCutOff reports why this member cannot reach the owner of a shard that other members reach, or
// nil if it reaches all owners. While there is a reason, /health and /readyz fail and watch streams
// end.
func (s *Server) SetCutOff(reason error) {
	switch was := s.gate.setCutOff(reason); {
	case reason != nil && !was:
		s.cfg.Logger.Warn("this member is unhealthy and ends its watches", zap.Error(reason))
	case reason == nil && was:
		s.cfg.Logger.Info("this member is no longer cut off from a shard's owner")
	}
}

func (g *gate) setCutOff(reason error) (was bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	was, g.mu.cutOff = g.mu.cutOff != nil, nil
	if reason != nil {
		g.mu.cutOff = status.Error(codes.Unavailable, "kvd: "+reason.Error())
		for w := range g.mu.watches {
			w.cancel(g.mu.cutOff)
		}
	}
	return was
}

func (g *gate) cutOff() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.mu.cutOff
}

// admitWatch returns the context of a new watch stream, which ends when this member is cut off.
func (g *gate) admitWatch(ctx context.Context) (_ context.Context, done func(), _ error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.cutOff != nil {
		return nil, nil, g.mu.cutOff
	}
	ctx, cancel := context.WithCancelCause(ctx)
	w := &pendingCall{cancel: cancel}
	g.mu.watches[w] = struct{}{}
	return ctx, func() {
		g.mu.Lock()
		delete(g.mu.watches, w)
		g.mu.Unlock()
		cancel(nil)
	}, nil
}
