package health

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/api"
	"github.com/kvd-io/kvd/internal/base/backoff"
	"github.com/kvd-io/kvd/internal/store/replication"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/internal/groups"
	"github.com/kvd-io/kvd/server/safety"
)

func (h *Health) openSafety() {
	cfg := safety.Config{
		Member: h.c.Identity.Member, Placement: h.c.Placement, Replicas: h.c.Manager,
		Voters: func() (map[uint64]uint64, error) { return h.c.Groups.KnownVoters(placement.Shard) },
		Shards: h.settledShards, Alive: h.c.Alive, Conn: h.c.Ask,
		Leads: h.c.Placement.Serving, Election: h.c.Config.ElectionTimeout, Fitness: h.askFitness,
		Receiving: h.receiving, Logger: h.c.Log.Named("safety"),
	}
	if h.sources.Tenants != nil {
		cfg.Tenants, cfg.MissingTenants = h.sources.Tenants, h.missingTenants
	}
	h.Safety = safety.New(cfg)
	h.Safety.Register(h.c.Mesh.Registrar())
	h.Safety.Register(h.c.Calls)
	h.c.CheckRemovalWith(h.Safety.Removal)
	h.c.CheckPromotionWith(h.Safety.InSync)
	h.c.MeasureSpaceWith(h.measureSpace)
}

// receiving lists the shards of which this member is receiving a copy.
func (h *Health) receiving() (shards []uint64) {
	for _, p := range h.c.Host.Raft.Copies().Incoming() {
		if cluster, shard := groups.Split(p.Group); cluster == h.c.Groups.Cluster {
			shards = append(shards, shard)
		}
	}
	return shards
}

// missingTenants implements safety.Config.MissingTenants.
func (h *Health) missingTenants(own, anywhere bool) error {
	for _, p := range h.c.Host.Raft.Copies().Incoming() {
		if err := h.sources.Tenants.Receiving(groups.Split(p.Group)); err != nil {
			return err
		}
	}
	return h.sources.Tenants.Missing(own, anywhere)
}

// readyPoll is how often AwaitReady checks.
const readyPoll = 10 * time.Millisecond

// AwaitReady returns nil as soon as this member is ready. It waits for two election timeouts, which
// is enough for a member that has just started and has little to catch up with.
func (h *Health) AwaitReady(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*h.c.Config.ElectionTimeout)
	defer cancel()
	for delay := backoff.New(readyPoll, 10*readyPoll); ; {
		if err := h.Safety.Ready(); err == nil || !delay.Wait(ctx) {
			return err
		}
	}
}

// Progress returns the store statistics for etcd's Status and metrics. While this member lacks
// data, they do not include the progress of other members.
func (h *Health) Progress() api.Storage {
	st := h.sources.Storage.Report()
	if lag, ok := errors.AsType[*replication.Lag](h.Safety.CaughtUp()); ok {
		st.Revision, st.Lag = max(lag.Revision, 1), "kvd: the member is catching up: "+lag.Reason
		if lag.Revision == 0 {
			st.Applied = 1
		}
	}
	return st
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
