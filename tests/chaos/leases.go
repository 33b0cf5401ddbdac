package chaos

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/kvd-io/kvd/tests/traffic"
)

// useLeases starts one client per member that grants, renews and revokes leases until stop is
// closed.
func (r *round) useLeases(working *sync.WaitGroup, stop <-chan struct{}) {
	for i, m := range r.cluster.Members {
		c := r.traffic.Client(400+r.nextClient(), m.Name, r.plain[i], rand.New(rand.NewPCG(r.cfg.Seed, uint64(1000+i))))
		working.Go(func() { c.UseLeases(r.plain[i], stop) })
	}
}

// checkLeasesExpire checks that all leases expire now that no client keeps them alive, and that no
// key outlives its lease.
func (r *round) checkLeasesExpire(ctx context.Context) error {
	deadline := time.Now().Add(traffic.MaxLeaseTTL*time.Second + r.cfg.Recovery)
	return until(ctx, deadline, "the end of all leases", func(ctx context.Context) error {
		for i, m := range r.cluster.Members {
			if err := traffic.NoLeases(ctx, r.plain[i]); err != nil {
				return fmt.Errorf("through %s: %w", m.Name, err)
			}
		}
		return nil
	})
}
