package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

const (
	minNodes, maxNodes = 100, 100_000
	// searchRounds limits the rounds of the search for the highest node count.
	searchRounds = 14
)

// measureKubernetes searches for the number of simulated Kubernetes nodes that each store can
// sustain, alternating between the stores. It then compares the stores at the highest node count
// that all of them sustain.
//
// Every node renews its lease every 10 s. Every 5 minutes it writes a status of 10 to 15 KB and has
// one pod replaced. Three API servers make these writes as compare-and-swap transactions, watch
// every kind and request progress notifications. Once per run, which is far more often than in
// production, they list each kind in pages and compact the history.
func measureKubernetes(ctx context.Context, o *options, r *report, members int) error {
	real := *o
	real.systems = o.stores()
	real.direct, real.stock = false, true
	real.load.keys, real.load.versions, real.load.cut = leastKeys, 1, kubeCut
	systems, err := startAll(ctx, &real, members)
	if err != nil {
		return err
	}
	defer closeAll(systems)
	worlds := make([]*world, len(systems))
	searches := make([]*capacity, len(systems))
	spared := make([]int, len(systems)) // failed runs ignored because other programs were busy
	for i := range systems {
		worlds[i], searches[i] = newWorld(), newCapacity(o.nodes, maxNodes)
	}
	under := func(at int, s *system, nodes int, whole bool) (kubeSample, error) {
		if err := s.populate(ctx, worlds[at], nodes); err != nil {
			return kubeSample{}, err
		}
		sample, err := runKubernetes(ctx, s, worlds[at], o.load, whole)
		if err == nil {
			fmt.Println(s.name+":", sample)
		}
		return sample, err
	}
	for n := 0; o.search && n < searchRounds; n++ {
		err := takeTurns(ctx, systems, n, func(at int, s *system) error {
			if searches[at].known() {
				return nil
			}
			sample, err := under(at, s, searches[at].next, false)
			if err != nil {
				return err
			}
			if sample.problem != nil && sample.foreign > disturbance && spared[at] < o.retries {
				spared[at]++
				return nil
			}
			searches[at].tried(sample.problem == nil)
			return nil
		})
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(searches, func(c *capacity) bool { return !c.known() }) {
			break
		}
	}
	common := o.nodes
	if o.search {
		common = slices.MinFunc(searches, func(a, b *capacity) int { return a.carried - b.carried }).carried
	} else {
		searches = nil
	}
	if common == 0 {
		return errors.New("a store does not carry the least number of nodes")
	}
	took, err := sampleRounds(ctx, o, systems, nil, func(n int, s *system) (sample kubeSample, err error) {
		for range 1 + o.retries {
			sample, err = under(slices.Index(systems, s), s, common, true)
			if err != nil || sample.cores > 0 {
				return sample, err
			}
		}
		return sample, fmt.Errorf("%d nodes are too many: %w", common, sample.problem)
	})
	if err != nil {
		return err
	}
	reportKubernetes(r, systems, searches, took, members, o.load.duration)
	return nil
}

// populate adds or removes objects until the store has the given number of nodes, and waits for its
// background work to finish.
func (s *system) populate(ctx context.Context, w *world, nodes int) error {
	if w.nodes == nodes {
		return nil
	}
	apis, closeAll, err := connectAPIServers(s)
	if err != nil {
		return err
	}
	defer closeAll()
	if err := w.resize(ctx, apis[0].kv[stateKind], nodes); err != nil {
		return err
	}
	return s.settle(ctx)
}

func (k kubeSample) String() string {
	if k.cores == 0 {
		return fmt.Sprintf("%d nodes are too many: %v, others %.0f %% of the machine", k.nodes, k.problem, 100*k.foreign)
	}
	return fmt.Sprintf("%d nodes, renewals p50 %.1f ms, p99 %.1f ms, longest %.0f ms, members %.2f cores, generator %.2f, others %.0f %% of the machine",
		k.nodes, milliseconds(k.p50), milliseconds(k.p99), milliseconds(k.longest), k.cores, k.generator, 100*k.foreign)
}

func milliseconds(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

func reportKubernetes(r *report, systems []*system, searches []*capacity, took [][]kubeSample, members int, duration time.Duration) {
	etcd := slices.IndexFunc(systems, func(s *system) bool { return s.kind == kindEtcd })
	var b strings.Builder
	if searches != nil {
		fmt.Fprintf(&b, "Nodes of a simulated Kubernetes that %d members carry with a p99 of renewals of at most %v, "+
			"to %.0f %%:\n\n| system | nodes | x etcd |\n| --- | ---: | ---: |\n",
			members, renewLimit, 100*(closeEnough-1))
	}
	for i, c := range searches {
		ratio := "-"
		if etcd >= 0 {
			ratio = fmt.Sprintf("%.2f", float64(c.carried)/float64(searches[etcd].carried))
		}
		fmt.Fprintf(&b, "| %s | %d | %s |\n", systems[i].name, c.carried, ratio)
	}
	nodes := took[0][0].nodes
	each := func(cores float64) float64 { return cores / float64(nodes) * 1000 }
	fmt.Fprintf(&b, "\nUnder %d nodes, medians of %d runs of %v; the generator shares the machine:", nodes, len(took[0]), duration)
	addTable(r, b.String(), systems, took, []column[kubeSample]{
		{"cores for 1,000 nodes", func(s kubeSample) float64 { return each(s.cores) }, true},
		{"the generator's", func(s kubeSample) float64 { return each(s.generator) }, false},
		{"renewals p50, ms", func(s kubeSample) float64 { return milliseconds(s.p50) }, true},
		{"p99, ms", func(s kubeSample) float64 { return milliseconds(s.p99) }, true},
		{"longest, ms", func(s kubeSample) float64 { return milliseconds(s.longest) }, true},
		{"other programs, % of the machine", func(s kubeSample) float64 { return 100 * s.foreign }, false},
	})
}
