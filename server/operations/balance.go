package operations

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/admission/pressure"
	"github.com/kvd-io/kvd/internal/base/process"
	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/internal/net/poll"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/balance"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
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

	mu struct {
		// The mutex is held for a whole pass, so that passes never overlap.
		sync.Mutex
		core *balance.Balancer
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
	b := &Balancer{o: o, began: time.Now()}
	b.mu.core, b.mu.last = balance.New(), map[uint64]timedReport{}
	return b
}

// Run runs balancing passes periodically, until ctx is canceled.
func (b *Balancer) Run(ctx context.Context) {
	tick := time.NewTicker(balanceEvery)
	defer tick.Stop()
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
	for _, d := range b.mu.core.Decide(b.observe(ctx)) {
		words := b.words(d)
		limited, cancel := context.WithTimeout(ctx, carryOutTimeout)
		err := b.carryOut(limited, d)
		cancel()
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
		return fmt.Sprintf("split shard %d at %s: %s", d.Shard, keyspace.Format(d.Key), d.Why)
	case balance.Merge:
		return fmt.Sprintf("merge shard %d into shard %d: %s", d.Right, d.Shard, d.Why)
	case balance.HandOver:
		return fmt.Sprintf("transfer shard %d to %s: %s", d.Shard, name(d.Member), d.Why)
	}
	return fmt.Sprintf("let any member own shard %d: %s", d.Shard, d.Why)
}

func (b *Balancer) carryOut(ctx context.Context, d balance.Decision) error {
	if d.Kind == balance.Merge {
		_, err := b.o.Merge(ctx, d.Shard, d.Right, false)
		return err
	}
	if d.Kind == balance.Split {
		key, ok := keyspace.UserKey(d.Key)
		if !ok {
			return fmt.Errorf("%s is not a user key", keyspace.Format(d.Key))
		}
		return b.o.splitAutomatically(ctx, key)
	}
	_, err := b.o.placement.Update(ctx, &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_PreferOwner{
		PreferOwner: &kvdpb.PreferOwner{Shard: d.Shard, Member: d.Member, Automatic: true}}})
	return err
}

// observe collects the load reports of all members. A member that does not respond counts as down.
func (b *Balancer) observe(ctx context.Context) balance.Observation {
	v := b.o.placement.View()
	set := clusterstate.BalanceSettings(v.Settings)
	if v.Settings == nil || v.Settings.SplitBytes == nil {
		set.SplitBytes = grownSplitBytes(set.SplitBytes, v.Map.Live())
		set.MaxBytes = b.mu.sizes.shardLimit(v.WantedReplicas())
	}
	set.MergeEmpty = set.MergeEmpty && v.Standby() == nil // a standby rejects merges
	o := balance.Observation{Now: time.Since(b.began), Sequencer: b.o.cfg.Member, Settings: set}
	now := b.ask(ctx, v.Members, &kvdpb.LoadRequest{SplitBytes: set.SplitBytes, MaxBytes: set.MaxBytes})
	loads, owners, rates := map[uint64]*kvdpb.ShardLoad{}, map[uint64]uint64{}, map[uint64]requestRates{}
	for _, m := range v.Members {
		member := balance.Member{ID: m.Id, CPU: -1}
		if r, ok := now[m.Id]; ok {
			before := b.mu.last[m.Id]
			member.Alive = !m.Learner
			member.CPU = cpuShare(before, r)
			for _, s := range r.report.Shards {
				loads[s.Shard], owners[s.Shard], rates[s.Shard] = s, m.Id, ratesOf(before, r, s)
			}
		}
		o.Members = append(o.Members, member)
	}
	b.mu.last, b.mu.sizes = now, b.mu.sizes.with(v.Members, now)
	for _, d := range v.Map.Live() {
		s := balance.Shard{ID: d.Shard, Owner: owners[d.Shard], Busy: clusterstate.Doing(v.Map, d) != "", Crowding: v.Crowding(d),
			Preferred: d.PreferredOwner, Automatic: d.PreferredAutomatically, SplitAutomatically: d.SplitAutomatically,
			Reads: rates[d.Shard].reads, Writes: rates[d.Shard].writes, CrossShard: rates[d.Shard].crossShard}
		for _, r := range d.Replicas {
			if r.LastingVoter() {
				s.Voters = append(s.Voters, r.Member)
			}
		}
		if l := loads[d.Shard]; l != nil {
			s.Bytes, s.Middle, s.Balanced = l.Bytes, orNil(l.Middle), orNil(l.Balanced)
			s.TotalBytes, s.Empty = l.TotalBytes, l.Empty
		}
		o.Shards = append(o.Shards, s)
	}
	markFull(&o, now)
	return o
}

func orNil(key []byte) []byte {
	if len(key) == 0 {
		return nil
	}
	return key
}

// cpuShare returns the fraction of its CPUs that a member used between two reports, or a negative
// value if that is unknown.
func cpuShare(before, now timedReport) float64 {
	past := now.at.Sub(before.at)
	if !follows(before, now) || now.report.Cpus == 0 || now.report.CpuMicros == 0 {
		return -1
	}
	used := time.Duration(now.report.CpuMicros-before.report.CpuMicros) * time.Microsecond
	return pressure.CPUShare(used, past, cmp.Or(now.report.CpuLimit, float64(now.report.Cpus)))
}

// requestRates are requests per second.
type requestRates struct{ reads, writes, crossShard float64 }

// ratesOf returns a shard's request rates between two reports.
func ratesOf(before, now timedReport, s *kvdpb.ShardLoad) requestRates {
	if !follows(before, now) {
		return requestRates{}
	}
	for _, old := range before.report.Shards {
		if old.Shard == s.Shard && s.Writes >= old.Writes && s.Reads >= old.Reads {
			past := now.at.Sub(before.at).Seconds()
			return requestRates{reads: float64(s.Reads-old.Reads) / past, writes: float64(s.Writes-old.Writes) / past,
				crossShard: float64(s.CrossShard-old.CrossShard) / past}
		}
	}
	return requestRates{}
}

// follows reports whether rates can be computed from two load reports: they must come from the same
// process and be at least a second apart.
func follows(before, now timedReport) bool {
	return before.report != nil && before.report.Incarnation == now.report.Incarnation && now.at.Sub(before.at) >= time.Second
}

// ask requests the members' reports concurrently.
func (b *Balancer) ask(ctx context.Context, members []*kvdpb.Member, req *kvdpb.LoadRequest) map[uint64]timedReport {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	loads := poll.Members[kvdpb.LoadsClient]{Self: b.o.cfg.Member, Alive: b.o.cfg.Alive, Client: kvdpb.NewLoadsClient, Timeout: reportTimeout,
		Conn: func(member uint64) (grpc.ClientConnInterface, error) { return b.o.conn(member) }}
	got := map[uint64]timedReport{}
	// After the timeout, use the responses that have arrived.
	silent, _ := poll.All(ctx, members, func(member uint64) (timedReport, error) {
		r, err := poll.Ask(ctx, loads, member, req, b.Report, kvdpb.LoadsClient.Report)
		return timedReport{time.Now(), r}, err
	}, func(m *kvdpb.Member, r timedReport) { got[m.Id] = r })
	for _, m := range silent {
		b.o.cfg.Logger.Debug("a member does not report its load", zap.String("member", fmt.Sprintf("%016x", m.MemberId)), zap.String("error", m.Why))
	}
	return got
}

// Report implements kvdpb.LoadsServer.
func (b *Balancer) Report(ctx context.Context, req *kvdpb.LoadRequest) (*kvdpb.LoadReport, error) {
	report := &kvdpb.LoadReport{Incarnation: b.o.cfg.Incarnation}
	if !b.o.cfg.Tenant {
		report.CpuMicros, report.Cpus = process.CPUTime().Microseconds(), uint32(pressure.WholeCPUs())
		report.CpuLimit = pressure.CPUs()
	}
	b.o.cfg.Manager.Each(func(r *shard.Replica) bool {
		if !r.Serving() {
			return true
		}
		l, err := r.LoadWithin(ctx, req.SplitBytes, req.MaxBytes)
		if err != nil {
			b.o.cfg.Logger.Debug("cannot tell the load of a shard", zap.Uint64("shard", r.Shard()), zap.Error(err))
			return ctx.Err() == nil
		}
		report.Shards = append(report.Shards, &kvdpb.ShardLoad{
			Shard: r.Shard(), Bytes: l.Bytes, Reads: l.Reads, Writes: l.Writes, CrossShard: l.CrossShard, Middle: l.Middle, Balanced: l.Balanced,
			TotalBytes: l.TotalBytes, Empty: l.Empty})
		return true
	})
	b.o.reportSize(report)
	return report, nil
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
