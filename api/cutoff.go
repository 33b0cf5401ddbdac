package api

import (
	"context"

	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// SetCutOff tells the server that this member cannot reach the owner of a shard that other members
// can reach. A nil reason means that all owners are reachable again. While a reason is set, /health
// and /readyz fail, and watch streams are closed.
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

// admitWatch registers a new watch stream. It returns a context that is canceled when this member
// becomes unable to reach a shard's owner (see Server.SetCutOff), or an error if that is already
// the case.
func (g *gate) admitWatch(ctx context.Context) (_ context.Context, done func(), _ error) {
	ctx, done = g.track(ctx, g.mu.watches, nil)
	// Register the stream before this check. A concurrent setCutOff then either cancels the stream,
	// or has already set the error that is read here.
	if err := g.cutOff(); err != nil {
		done()
		return nil, nil, err
	}
	return ctx, done, nil
}
