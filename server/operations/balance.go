package operations

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/internal/store/eventlog"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/balance"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// balanceEvery is how often the sequencer's member runs the balancer.
	balanceEvery = 5 * time.Second
	// reportTimeout limits the request for one member's load report.
	reportTimeout = 2 * time.Second
	// carryOutTimeout limits the wait for one balancing action. A split that takes longer continues
	// in the background.
	carryOutTimeout = 30 * time.Second
)

// Balancer collects the members' load reports and carries out the decisions of package balance. It
// is active only on the sequencer's member.
type Balancer struct {
	kvdpb.UnimplementedLoadsServer
	o     *Operations
	began time.Time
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
		core *balance.Balancer
		// last holds each member's previous report, from which rates are computed.
		last  map[uint64]timedReport
		sizes memberSizes
		// moves holds the replica moves of the current pass.
		moves *replicaMoves
	}
}

type timedReport struct {
	at     time.Time
	report *kvdpb.LoadReport
}

func newBalancer(o *Operations) *Balancer {
	b := &Balancer{o: o, began: time.Now()}
	b.mu.core, b.mu.last = balance.New(), map[uint64]timedReport{}
	return b
}

// Run runs balancing passes periodically, until ctx is canceled.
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
		b.mu.core, b.mu.last = balance.New(), map[uint64]timedReport{}
		b.o.placement.Hold(nil)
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

// pass runs the balancer once: it collects the load reports, makes decisions and executes them. It
// returns a description of each decision.
func (b *Balancer) pass(ctx context.Context) []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	var told []string
	seen := b.observe(ctx)
	decided := b.mu.core.Decide(seen)
	b.o.placement.Hold(b.mu.core.Held(seen))
	b.recent.setBottlenecks(b.mu.core.Bottlenecks())
	for _, d := range decided {
		words := b.words(d) + ": " + d.Why
		limited, cancel := context.WithTimeout(ctx, carryOutTimeout)
		err := b.carryOut(limited, d)
		cancel()
		b.o.cfg.Events.Record(b.event(d, err))
		if err != nil {
			words += fmt.Sprintf(", which failed: %v", err)
			b.o.cfg.Logger.Warn("an automatic shard operation failed", zap.String("decision", words))
		} else {
			b.o.cfg.Logger.Info("the cluster changed itself", zap.String("decision", words))
		}
		told = append(told, words)
	}
	b.recent.note(time.Now(), told...)
	return told
}

func (b *Balancer) words(d balance.Decision) string {
	name := b.o.Name
	switch d.Kind {
	case balance.Split:
		keys := []string{keyspace.Format(d.Key)}
		for _, key := range d.MoreKeys {
			keys = append(keys, keyspace.Format(key))
		}
		return fmt.Sprintf("split shard %d at %s", d.Shard, strings.Join(keys, " and "))
	case balance.Move:
		return fmt.Sprintf("move a replica of shard %d from %s to %s", d.Shard, name(d.From), name(d.Member))
	case balance.Merge:
		return fmt.Sprintf("merge shard %d into shard %d", d.Right, d.Shard)
	case balance.HandOver:
		return fmt.Sprintf("transfer shard %d to %s", d.Shard, name(d.Member))
	}
	return fmt.Sprintf("let any member own shard %d", d.Shard)
}

func (b *Balancer) event(d balance.Decision, err error) *kvdpb.ClusterEvent {
	switch d.Kind {
	case balance.Merge:
		return eventlog.Decision(b.words(d), d.Why, err, d.Shard, d.Right)
	case balance.Move, balance.HandOver:
		return eventlog.Decision(b.words(d), d.Why, err, d.Shard)
	}
	return eventlog.Finished(b.words(d), d.Why, err, d.Shard)
}

func (b *Balancer) carryOut(ctx context.Context, d balance.Decision) error {
	switch d.Kind {
	case balance.Merge:
		_, err := b.o.Merge(ctx, d.Shard, d.Right, false)
		return err
	case balance.Split:
		return b.o.splitAtAll(ctx, d.Shard, slices.Concat([][]byte{d.Key}, d.MoreKeys))
	case balance.Move:
		_, err := b.o.update(ctx, b.mu.moves.plan.Reserved(d.Shard))
		return err
	}
	_, err := b.o.placement.Update(ctx, &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_PreferOwner{
		PreferOwner: &kvdpb.PreferOwner{Shard: d.Shard, Member: d.Member, Automatic: true}}})
	return err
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
