package safety

import (
	"context"

	"github.com/kvd-io/kvd/internal/base/timeutil"
)

// diskResponds reports whether a test write finishes in time. Nothing else reveals that the disk
// of an idle member hangs, until an election needs the member's vote.
func (s *Safety) diskResponds(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout+timeutil.ScaleTimeout(responseTimeout/2, s.cfg.Election))
	defer cancel()
	written := s.disk.DoChan("", func() (any, error) {
		s.cfg.TryDisk()
		return nil, nil
	})
	select {
	case <-written:
		return true
	case <-ctx.Done():
		return false
	}
}
