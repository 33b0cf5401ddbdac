package safety

import (
	"context"
	"time"

	"github.com/kvd-io/kvd/internal/base/timeutil"
)

// RecheckWhenPromoted does nothing.
//
// Deprecated: Ready takes a promotion into account automatically.
func (s *Safety) RecheckWhenPromoted(context.Context) {}

// Watch updates the result of Safety.Fragile every 20 seconds, until ctx ends.
//
// Deprecated: Every call of Look or LookAt updates that result.
func (s *Safety) Watch(ctx context.Context) {
	for range timeutil.EveryAfter(ctx, 20*time.Second) {
		if s.cfg.Leads() {
			s.Look(ctx)
		}
	}
}
