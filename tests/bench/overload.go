package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
	"time"
)

const (
	overloadShards = 8
	// overloadGoal is the share of the peak rate that must succeed at twice that rate.
	overloadGoal = 0.8
	// recoveryTime is how long after an overload or a stall the latency must be back to normal.
	recoveryTime = 5 * time.Second
	// stallTime is longer than an election timeout.
	stallTime = 3 * time.Second
	// sampleTime is the duration of one measurement of latency.
	sampleTime = 2 * time.Second
	// normalSamples is the number of samples of the normal latency. One is not enough: under the
	// quota, a garbage collection delays requests by hundreds of milliseconds every few seconds.
	normalSamples = 4
	// rateTime is how long the peak rate and the rate under overload are each measured. If it were
	// shorter, a flush of all memtables would fall into only one of the two measurements.
	rateTime = 30 * time.Second
	// maxLag is how late the generator may start operations (p99) in a valid run.
	maxLag = 100 * time.Millisecond
)

type overloadOptions struct {
	workloads string
	cores     float64
	deadline  time.Duration
}

func (v *overloadOptions) addFlags(fs *flag.FlagSet) {
	fs.StringVar(&v.workloads, "overload-workloads", strings.Join(overloadWorkloads, ","), "`workloads` of the overload cell")
	fs.Float64Var(&v.cores, "overload-cpu", 0.25, "CPU quota of each member in the overload cell, in `cores`; 0 is none")
	fs.DurationVar(&v.deadline, "overload-deadline", 2*time.Second, "client `deadline` in the overload cell")
}

func (v *overloadOptions) check() error {
	for name := range strings.SplitSeq(v.workloads, ",") {
		if !slices.Contains(overloadWorkloads, name) {
			return fmt.Errorf("-overload-workloads: %q is not one of %v", name, overloadWorkloads)
		}
	}
	if v.deadline <= 0 || (v.cores != 0 && v.cores < minCores) {
		return fmt.Errorf("-overload-deadline must be positive, and -overload-cpu must be 0 or at least %v", minCores)
	}
	return nil
}

// measureOverload measures each workload on fresh members, so that none inherits a backlog.
//
// The members get a CPU quota. Without it, a load generator that sends twice as much takes CPU from
// the members, and the result describes the generator.
func measureOverload(ctx context.Context, o *options, r *report, members int) (err error) {
	var text strings.Builder
	show := func(format string, args ...any) {
		fmt.Fprintf(r.out, format, args...)
		fmt.Fprintf(&text, format, args...)
	}
	defer func() { r.more = append(r.more, text.String()) }()
	if members < replicas {
		show("Overload skipped with -members %d: it needs at least %d members.\n", members, replicas)
		return nil
	}
	var quota *runGroup
	cpu := "no CPU quota"
	if o.overload.cores > 0 {
		if quota, err = newRunGroup("cpu"); err != nil {
			show("Overload skipped: %v. On a machine with spare cores, use -overload-cpu 0.\n", err)
			return nil
		}
		defer func() { err = errors.Join(err, quota.close()) }()
		cpu = fmt.Sprintf("%v cores each", o.overload.cores)
	}
	show("Overload of %d members with %s, %d shards and a deadline of %v, one run:\n\n", members, cpu, overloadShards, o.overload.deadline)
	show("| workload | system | peak ops/s | %% of peak at first | %% of peak later | normal p90 ms | after overload | after stall "+
		"| generator lag ms | foreign %% | goals |\n| --- | --- |%s --- |\n", strings.Repeat(" ---: |", 8))
	names, workloads := o.stores(), strings.Split(o.overload.workloads, ",")
	if o.other != "" {
		names = append(names, "other")
	}
	for _, workload := range workloads {
		for _, name := range names {
			if name == kindEtcd && workload == "txn-spread" && slices.Contains(workloads, "txn") {
				continue // etcd has no owners to spread
			}
			s, err := overloadFresh(ctx, *o, quota, name, workload, members)
			if err != nil {
				return fmt.Errorf("overload of %s with workload %s: %w", name, workload, err)
			}
			p90 := func(p *phaseResult) float64 { return 1000 * p.latency.quantile(0.9).Seconds() }
			show("| %s | %s | %.0f | %.0f | %.0f | %.0f | %.0f | %.0f | %d | %.0f | %s |\n", workload, name,
				s.peak, 100*s.onset.goodput/s.peak, 100*s.overload.goodput/s.peak, 1000*s.normalP90.Seconds(), p90(&s.afterOverload), p90(&s.afterStall),
				s.overload.lag.quantile(0.99).Milliseconds(), 100*s.foreign, s.verdict())
			if name == kindKvd && len(s.missed()) > 0 {
				r.missed = append(r.missed, fmt.Sprintf("overload of kvd with workload %s: %s", workload, s.verdict()))
			}
		}
	}
	return nil
}

// overloadFresh starts a cluster, measures one workload, and stops the cluster. quota may be nil.
func overloadFresh(ctx context.Context, o options, quota *runGroup, name, workload string, members int) (*overloadSample, error) {
	kind, shards := kindKvd, overloadShards
	switch name {
	case kindEtcd:
		kind, shards = kindEtcd, 0
	case "other":
		o.kvd = o.other
	}
	o.proxy, o.spread = true, o.spread || workload == "txn-spread"
	// The workloads only write. So the store starts nearly empty, without background work.
	load := o.load
	o.load.keys = leastKeys
	o.load.cut = func(share float64) string { return string(benchKey(int(share * float64(load.keys)))) }
	s, err := startSystem(ctx, &o, name, kind, shards, members)
	if err != nil {
		return nil, err
	}
	defer s.close()
	conns, closeConns, err := s.connect(s.cluster.Endpoints(), 4*members)
	if err != nil {
		return nil, err
	}
	defer closeConns()
	do, err := newOperation(ctx, workload, conns, load)
	if err != nil {
		return nil, err
	}
	g := &generator{do: do, deadline: o.overload.deadline}
	// Writes to an empty store are faster than the system can sustain.
	g.closedLoop(ctx, 100, 2*sampleTime)
	if quota != nil {
		if err := quota.limitCPU(s.cluster.Pids(), o.overload.cores); err != nil {
			return nil, err
		}
	}
	return s.overload(ctx, g, o.rtt)
}

// overload finds the peak rate. It then offers half of that rate, interrupted first by an overload
// and then by a stall of the link between the leader and one follower.
func (s *system) overload(ctx context.Context, g *generator, rtt time.Duration) (*overloadSample, error) {
	before, after := meter{sys: s}, meter{sys: s}
	if err := before.read(); err != nil {
		return nil, err
	}
	out := &overloadSample{peak: g.closedLoop(ctx, 100, sampleTime)}
	if out.peak == 0 {
		return nil, errors.Join(errors.New("no operation succeeded"), g.run(ctx, time.Now()))
	}
	// More clients make larger batches. Try as many as wait for a quarter of the deadline.
	out.peak = max(out.peak, g.closedLoop(ctx, min(maxPending, 1+int(out.peak*g.deadline.Seconds()/4)), rateTime))
	normal := out.peak / 2
	out.normal, out.normalP90 = g.normalLatency(ctx, normal)
	g.openLoop(ctx, []loadPhase{
		// At twice its capacity, a FIFO queue still meets the deadline for two deadlines. A
		// system that reacts to timeouts then needs time to clear its backlog.
		{rate: 2 * out.peak, duration: 4 * g.deadline, into: &out.onset},
		{rate: 2 * out.peak, duration: rateTime, into: &out.overload},
		{rate: normal, duration: recoveryTime},
		{rate: normal, duration: sampleTime, into: &out.afterOverload},
	})
	endpoints, err := s.endpoints(ctx, true)
	if err != nil {
		return nil, err
	}
	leader := slices.Index(s.cluster.Endpoints(), endpoints[0])
	follower, network := (leader+1)%s.members(), s.cluster.Network
	g.openLoop(ctx, []loadPhase{
		{rate: normal, duration: stallTime, begin: func() { network.Cut(leader, follower); network.Cut(follower, leader) }},
		{rate: normal, duration: recoveryTime, begin: func() { network.Heal(); network.DelayAll(rtt / 2) }},
		{rate: normal, duration: sampleTime, into: &out.afterStall},
	})
	if err := errors.Join(ctx.Err(), after.read()); err != nil {
		return nil, err
	}
	out.foreign = foreignShare(&before, &after)
	return out, nil
}

// normalLatency measures normalSamples samples. It returns their total, and their highest p90.
func (g *generator) normalLatency(ctx context.Context, rate float64) (total phaseResult, p90 time.Duration) {
	phases := make([]loadPhase, normalSamples)
	for i := range phases {
		phases[i] = loadPhase{rate: rate, duration: sampleTime, into: new(phaseResult)}
	}
	g.openLoop(ctx, phases)
	for _, p := range phases {
		total.failed += p.into.failed
		total.latency.merge(&p.into.latency)
		p90 = max(p90, p.into.latency.quantile(0.9))
	}
	return total, p90
}

// overloadSample holds the results of one workload on one system.
type overloadSample struct {
	peak, foreign                                      float64
	normal, onset, overload, afterOverload, afterStall phaseResult
	normalP90                                          time.Duration
}

// missed lists the goals that the system missed. Latency is back to normal if nothing fails, and
// p50 and p90 are at most twice their normal values plus one pause of the CPU quota.
func (s *overloadSample) missed() (goals []string) {
	slow := func(p *phaseResult) bool {
		above := func(q float64, normal time.Duration) bool { return p.latency.quantile(q) > 2*normal+quotaPeriod }
		return p.failed > 0 || above(0.5, s.normal.latency.quantile(0.5)) || above(0.9, s.normalP90)
	}
	if s.overload.lag.quantile(0.99) > maxLag {
		goals = append(goals, "offered load")
	}
	if s.normal.failed > 0 {
		goals = append(goals, "normal load")
	}
	if s.overload.goodput < overloadGoal*s.peak {
		goals = append(goals, "throughput")
	}
	if slow(&s.afterOverload) {
		goals = append(goals, "overload recovery")
	}
	if slow(&s.afterStall) {
		goals = append(goals, "stall recovery")
	}
	return goals
}

func (s *overloadSample) verdict() string {
	text := "met"
	if goals := s.missed(); len(goals) > 0 {
		text = "MISSED " + strings.Join(goals, ", ")
	}
	if s.foreign > disturbance {
		text += " (disturbed)"
	}
	return text
}
