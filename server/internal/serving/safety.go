package serving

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

// openSafety makes what tells which members may go.
func (c *Server) openSafety() {
	cfg := safety.Config{
		Member: c.Identity.Member, Placement: c.Placement, Replicas: c.Manager,
		Voters: func() (map[uint64]uint64, error) { return c.Groups.KnownVoters(placement.Shard) },
		Shards: c.settledShards, Alive: c.Alive,
		Conn:  c.Ask,
		Leads: c.Placement.Serving, Election: c.Config.ElectionTimeout, Fitness: c.askFitness,
		Logger: c.Log.Named("safety"),
	}
	if c.hosted.Tenants != nil {
		cfg.Tenants = c.hosted.Tenants
	}
	c.Safety = safety.New(cfg)
	c.Safety.Register(c.Mesh.Registrar())
	c.Safety.Register(c.Calls)
	c.CheckRemovalWith(c.Safety.Removal)
}

// stopCostIn bounds how long a member that stops finds out what that costs. Meanwhile its clients'
// requests end.
const stopCostIn = time.Second

// LogStopCost logs what the stop of this member costs the others, if they stay. The channel is
// closed when that is done.
func (c *Server) LogStopCost() <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		ctx, cancel := context.WithTimeout(context.Background(), stopCostIn)
		defer cancel()
		cost := c.Safety.StopCost(ctx)
		leaves := func(other *kvdpb.Member) bool { return c.Placement.Leaves(other.Id) }
		if cost != "" && !slices.ContainsFunc(c.Placement.Members(), leaves) {
			c.Log.Warn("this member is needed, and stops all the same", zap.String("cost", cost))
		}
	}()
	return done
}

// askFitness returns the reports of all members that respond.
func (c *Server) askFitness(ctx context.Context) map[uint64]*kvdpb.FitnessResponse {
	own, _ := c.Fitness.Check(ctx, nil) // a local check cannot fail
	reports := map[uint64]*kvdpb.FitnessResponse{c.Identity.Member: own}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, member := range c.Placement.View().Everybody() {
		if member == c.Identity.Member || !c.Alive(member) {
			continue
		}
		wg.Go(func() {
			report := c.Fitness.Ask(ctx, member)
			mu.Lock()
			defer mu.Unlock()
			reports[member] = report
		})
	}
	wg.Wait()
	return reports
}
