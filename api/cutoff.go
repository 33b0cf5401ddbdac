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
	ctx, done = g.track(ctx, g.mu.watches, nil)
	// The stream is tracked first, so a concurrent setCutOff either cancels it or is seen here.
	if err := g.cutOff(); err != nil {
		done()
		return nil, nil, err
	}
	return ctx, done, nil
}
