package safety

import (
	"context"
	"sync"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// CheckDisks implements placement.Config.CheckDisks. It omits the members that do not respond.
func (s *Safety) CheckDisks(ctx context.Context, testWrite bool) map[uint64]bool {
	stalled := map[uint64]bool{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, id := range s.cfg.Placement.View().Everybody() {
		wg.Go(func() {
			a, err := s.query(ctx, id, &kvdpb.ReachedRequest{TryDisk: testWrite})
			if err != nil {
				return
			}
			s.cfg.Placement.ObserveDisk(id, a.hung)
			mu.Lock()
			defer mu.Unlock()
			stalled[id] = a.hung > 0 || testWrite && a.slowSyncs
		})
	}
	wg.Wait()
	return stalled
}
