package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/kvd-io/kvd/tests/cluster"
)

// sample holds the measurements of one system in one round of a benchmark.
type sample struct {
	opsPerSecond float64
	p50, p99     time.Duration
	cpuPerOp     time.Duration // total of all member processes
	busiest      float64       // the busiest member's share of that CPU time
	rss          int64
	foreign      float64 // share of the machine's CPU that other programs used in the window
	errors       int64
	err          error
}

// disturbance is the largest share of the machine's CPU that other programs may use during a
// measurement. A round above this limit is repeated.
const disturbance = 0.10

// round holds one sample per system, in the order of the systems.
type round []sample

func (r round) foreign() float64 {
	var f float64
	for _, s := range r {
		f = max(f, s.foreign)
	}
	return f
}

// meter holds the CPU times of the members, the load generator and the machine at one moment. A
// measurement reads one meter at its start and another at its end.
type meter struct {
	sys                        *system
	members                    []time.Duration
	server, own, busy, machine time.Duration
}

func (m *meter) read() error {
	for _, pid := range m.sys.cluster.Pids() {
		t, err := cluster.CPUTime(pid)
		if err != nil {
			return err
		}
		m.members = append(m.members, t)
		m.server += t
	}
	var err error
	if m.own, err = cluster.CPUTime(os.Getpid()); err != nil {
		return err
	}
	m.busy, m.machine, err = cluster.MachineCPU()
	return err
}

// foreignShare returns the fraction of the machine's CPU time that programs other than the members
// and the load generator used between before and after.
func foreignShare(before, after *meter) float64 {
	machine := after.machine - before.machine
	if machine <= 0 {
		return 0
	}
	foreign := (after.busy - before.busy) - (after.own - before.own) - (after.server - before.server)
	return max(0, float64(foreign)/float64(machine))
}

// measureOnce runs benchmark case c once on a system, whose processes must not be paused.
func measureOnce(ctx context.Context, o *options, s *system, c cell) (sample, error) {
	before, after := meter{sys: s}, meter{sys: s}
	endpoints, err := s.endpoints(ctx, o.viaLeader)
	if err != nil {
		return sample{}, err
	}
	r, err := runLoad(ctx, endpoints, s, c, o.load, before.read, after.read)
	if err != nil {
		return sample{}, fmt.Errorf("%v: %w", c, err)
	}
	if r.ops == 0 {
		r.errors++
		r.err = errors.Join(errors.New("nothing was answered in the measured time"), r.err)
	}
	out := sample{
		opsPerSecond: float64(r.ops) / r.elapsed.Seconds(),
		p50:          r.hist.quantile(0.50),
		p99:          r.hist.quantile(0.99),
		cpuPerOp:     (after.server - before.server) / time.Duration(max(1, r.ops)),
		errors:       r.errors,
		err:          r.err,
	}
	if len(before.members) == len(after.members) {
		for i, t := range after.members {
			out.busiest = max(out.busiest, float64(t-before.members[i])/float64(max(1, after.server-before.server)))
		}
	}
	out.foreign = foreignShare(&before, &after)
	out.rss, err = s.cluster.RSS()
	return out, err
}

// measure runs benchmark case c in rounds, in each of which every system is measured once. It needs
// o.pairs rounds in which other programs did not use too much CPU. If it does not have them after
// o.retries extra rounds, it keeps the least disturbed rounds. If floors are checked, it then adds
// rounds while they disagree about a floor.
func measure(ctx context.Context, o *options, systems []*system, c cell, progress func(string)) ([]round, error) {
	var rounds []round
	addRound := func() error {
		n, r := len(rounds), make(round, len(systems))
		rounds = append(rounds, r)
		return takeTurns(ctx, systems, n, func(at int, s *system) (err error) {
			progress(fmt.Sprintf("%v: round %d, %s", c, n+1, s.name))
			r[at], err = measureOnce(ctx, o, s, c)
			return err
		})
	}
	for calm := 0; calm < o.pairs && len(rounds) < o.pairs+o.retries; {
		if err := addRound(); err != nil {
			return nil, err
		}
		if rounds[len(rounds)-1].foreign() <= disturbance {
			calm++
		}
	}
	slices.SortStableFunc(rounds, func(a, b round) int {
		switch da, db := a.foreign(), b.foreign(); {
		case da < db:
			return -1
		case da > db:
			return 1
		}
		return 0
	})
	rounds = rounds[:min(o.pairs, len(rounds))]
	for o.mayAddRound(len(rounds)) && !floorsClear(systems, c, rounds) {
		if err := addRound(); err != nil {
			return nil, err
		}
	}
	return rounds, nil
}

// median returns the median of v. It sorts v in place.
func median[T ~int64 | ~float64](v []T) T {
	slices.Sort(v)
	n := len(v)
	if n == 0 {
		return 0
	}
	if n%2 == 1 {
		return v[n/2]
	}
	return (v[n/2-1] + v[n/2]) / 2
}

// line is one row of the report: a system's results in one benchmark case, as medians over the
// rounds.
type line struct {
	cell         cell
	system       string
	opsPerSecond float64
	p50, p99     time.Duration
	cpuPerOp     time.Duration
	busiest      float64
	rss          int64
	foreign      float64 // of the most disturbed round
	errors       int64
	err          error
	toEtcd       float64 // throughput; median of the ratios within each round; 0 without etcd
	p50ToEtcd    float64
	cpuToEtcd    float64
	rssToEtcd    float64
	ceiling      float64 // share of the empty server's throughput; 0 without it
}

func summarize(systems []*system, c cell, rounds []round) []line {
	column := func(at int, f func(sample) float64) []float64 {
		var v []float64
		for _, r := range rounds {
			v = append(v, f(r[at]))
		}
		return v
	}
	ratio := func(at, base int, f func(sample) float64) float64 {
		if base < 0 {
			return 0
		}
		var v []float64
		for _, r := range rounds {
			if d := f(r[base]); d > 0 {
				v = append(v, f(r[at])/d)
			}
		}
		return median(v)
	}
	kindAt := func(kind string) int {
		return slices.IndexFunc(systems, func(s *system) bool { return s.kind == kind })
	}
	ops := func(s sample) float64 { return s.opsPerSecond }
	p50 := func(s sample) float64 { return float64(s.p50) }
	cpu := func(s sample) float64 { return float64(s.cpuPerOp) }
	etcd, empty := kindAt(kindEtcd), kindAt(kindEmpty)
	var lines []line
	for at, s := range systems {
		l := line{
			cell: c, system: s.name,
			opsPerSecond: median(column(at, ops)),
			p50:          time.Duration(median(column(at, p50))),
			p99:          time.Duration(median(column(at, func(s sample) float64 { return float64(s.p99) }))),
			cpuPerOp:     time.Duration(median(column(at, cpu))),
			busiest:      median(column(at, func(s sample) float64 { return s.busiest })),
			rss:          int64(median(column(at, func(s sample) float64 { return float64(s.rss) }))),
			toEtcd:       ratio(at, etcd, ops),
			p50ToEtcd:    ratio(at, etcd, p50),
			cpuToEtcd:    ratio(at, etcd, cpu),
			rssToEtcd:    ratio(at, etcd, func(s sample) float64 { return float64(s.rss) }),
			ceiling:      ratio(at, empty, ops),
		}
		for _, r := range rounds {
			l.foreign = max(l.foreign, r[at].foreign)
			l.errors += r[at].errors
			if l.err == nil {
				l.err = r[at].err
			}
		}
		lines = append(lines, l)
	}
	return lines
}
