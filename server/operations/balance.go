package operations

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/internal/store/scheduler"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/manager"
)

const (
	// balanceEvery is how often the sequencer's member collects the members' load.
	balanceEvery = 5 * time.Second
	// reportTimeout limits the request for one member's load report.
	reportTimeout = 2 * time.Second
	// splitTimeout limits the wait for a split. One that takes longer continues in the background.
	splitTimeout = 30 * time.Second
)

// Balancer collects the members' load reports for the scheduler, and executes its splits. It is
// active only on the sequencer's member.
type Balancer struct {
	kvdpb.UnimplementedLoadsServer
	o *Operations
	// recent are the last decisions, for kvctl status.
	recent decisions
	// clients and own serve this member's load reports.
	clients atomic.Pointer[func() (all, routeQueries int64)]
	own     ownRate
	// reads serves Needed.
	reads readMeter

	mu struct {
		// The mutex is held for a whole pass, so that passes never overlap.
		sync.Mutex
		// sample is true if the next reports should include possible split keys.
		sample bool
		// last holds each member's previous report, from which rates are computed.
		last  map[uint64]timedReport
		sizes memberSizes
	}
}

type timedReport struct {
	at     time.Time
	report *kvdpb.LoadReport
}

func newBalancer(o *Operations) *Balancer {
	b := &Balancer{o: o}
	b.mu.last = map[uint64]timedReport{}
	return b
}

// Run reports the load to the scheduler periodically, until ctx is canceled.
func (b *Balancer) Run(ctx context.Context) {
	tick := time.NewTicker(balanceEvery)
	defer tick.Stop()
	defer b.recent.setBottlenecks(nil)
	var idle idleBackoff
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if b.o.placement.Serving() {
			// Use the sequencer's counters to detect whether the cluster is in use. To serve any
			// read or write, the sequencer must keep its read lease valid. It extends that lease
			// either by an explicit renewal (Renewals) or by reserving more revisions (Windows).
			// The sum of the two counters therefore rises while there are requests.
			c := b.o.placement.Counters()
			if idle.due(time.Now(), b.o.placement.View(), c.Renewals.Load()+c.Windows.Load()) {
				b.pass(ctx)
			}
			continue
		}
		// This member is not the sequencer. Drop the load history, so that the balancer starts
		// afresh if this member becomes the sequencer.
		b.mu.Lock()
		b.mu.sample, b.mu.last = false, map[uint64]timedReport{}
		b.recent.setBottlenecks(nil)
		b.mu.Unlock()
		b.awaitServing(ctx)
		tick.Reset(balanceEvery)
	}
}

// awaitServing returns when this member is the sequencer, or ctx has ended.
func (b *Balancer) awaitServing(ctx context.Context) {
	for changed := b.o.placement.Changed(); !b.o.placement.Serving(); changed = b.o.placement.Changed() {
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// pass collects the load reports and gives them to the scheduler. It returns a description of each
// resulting decision.
func (b *Balancer) pass(ctx context.Context) []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	load := &scheduler.Load{View: b.o.placement.View(), MergeLimit: manager.MergeLimit}
	load.Observation = b.observe(ctx)
	sum, err := b.o.placement.ReportLoad(ctx, load, func(shard uint64, keys [][]byte) error {
		ctx, cancel := context.WithTimeout(ctx, splitTimeout)
		defer cancel()
		return b.o.splitAtAll(ctx, shard, keys)
	})
	if err != nil {
		return nil // another member has become the sequencer, or ctx has ended
	}
	b.mu.sample = sum.NeedsBoundaries
	b.recent.setBottlenecks(sum.Bottlenecks)
	b.recent.note(time.Now(), sum.Decisions...)
	return sum.Decisions
}

// Pass implements kvdpb.LoadsServer.
func (b *Balancer) Pass(ctx context.Context, _ *kvdpb.RebalanceRequest) (*kvdpb.RebalanceResponse, error) {
	if !b.o.placement.Serving() {
		return nil, status.Error(codes.Aborted, "kvd: this member is not the sequencer")
	}
	told := b.o.placement.ScheduleNow(b.o.Name)
	return &kvdpb.RebalanceResponse{Decisions: append(told, b.pass(ctx)...)}, nil
}

// Rebalance implements api.Operations.
func (o *Operations) Rebalance(ctx context.Context) ([]string, error) {
	for {
		resp, err := o.rebalance(ctx, o.placement.SequencerMember())
		if err == nil || status.Code(err) != codes.Aborted {
			return resp.GetDecisions(), err
		}
		if !timeutil.Sleep(ctx, pollInterval) {
			return nil, err
		}
	}
}

func (o *Operations) rebalance(ctx context.Context, sequencer uint64) (*kvdpb.RebalanceResponse, error) {
	if sequencer == o.cfg.Member {
		return o.balancer.Pass(ctx, &kvdpb.RebalanceRequest{})
	}
	if sequencer == 0 {
		return nil, status.Error(codes.Aborted, "kvd: no sequencer is known")
	}
	conn, err := o.conn(sequencer)
	if err != nil {
		return nil, status.Error(codes.Aborted, err.Error())
	}
	return kvdpb.NewLoadsClient(conn).Pass(ctx, &kvdpb.RebalanceRequest{})
}
