package health

import (
	"context"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/safety"
)

func (h *Health) openSafety() {
	cfg := safety.Config{
		Member: h.c.Identity.Member, Placement: h.c.Placement, Replicas: h.c.Manager,
		Voters: func() (map[uint64]uint64, error) { return h.c.Groups.KnownVoters(placement.Shard) },
		Shards: h.settledShards, Alive: h.c.Alive, Conn: h.c.Ask,
		Leads: h.c.Placement.Serving, Election: h.c.Config.ElectionTimeout, Fitness: h.askFitness,
		Logger: h.c.Log.Named("safety"),
	}
	if h.sources.Tenants != nil {
		cfg.Tenants = h.sources.Tenants
	}
	h.Safety = safety.New(cfg)
	h.Safety.Register(h.c.Mesh.Registrar())
	h.Safety.Register(h.c.Calls)
	h.c.CheckRemovalWith(h.Safety.Removal)
}

// stopCostTimeout limits how long a stopping member checks whether the cluster still needs it (see
// LogStopCost). The check runs while the clients' last requests finish.
const stopCostTimeout = time.Second

// LogStopCost logs a warning if the cluster still needs this stopping member, unless other members
// are stopping too. The channel is closed when the check is done.
func (h *Health) LogStopCost() <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		ctx, cancel := context.WithTimeout(context.Background(), stopCostTimeout)
		defer cancel()
		cost := h.Safety.StopCost(ctx)
		leaves := func(other *kvdpb.Member) bool { return h.c.Placement.Leaves(other.Id) }
		if cost != "" && !slices.ContainsFunc(h.c.Placement.Members(), leaves) {
			h.c.Log.Warn("shutting down although the cluster still needs this member for quorum", zap.String("cost", cost))
		}
	}()
	return done
}

// askFitness returns the reports of all members that respond.
func (h *Health) askFitness(ctx context.Context) map[uint64]*kvdpb.FitnessResponse {
	own, _ := h.c.Fitness.Check(ctx, nil) // a local check cannot fail
	reports := map[uint64]*kvdpb.FitnessResponse{h.c.Identity.Member: own}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, member := range h.c.Placement.View().Everybody() {
		if member == h.c.Identity.Member || !h.c.Alive(member) {
			continue
		}
		wg.Go(func() {
			report := h.c.Fitness.Ask(ctx, member)
			mu.Lock()
			defer mu.Unlock()
			reports[member] = report
		})
	}
	wg.Wait()
	return reports
}
