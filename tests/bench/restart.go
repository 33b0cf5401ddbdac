package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
)

// measureRestart loads many keys and measures the restart time of the whole cluster, after a clean
// stop and after kill -9. The time ends when every member has served a linearizable read and
// reports that it is healthy.
func measureRestart(ctx context.Context, o *options, r *report, members int) error {
	big := *o
	big.load.keys = o.restartKeys
	big.systems = o.stores()
	systems, err := startAll(ctx, &big, members)
	if err != nil {
		return err
	}
	defer closeAll(systems)
	return runRestart(ctx, &big, r, systems, "stop", "kill -9")
}

// runRestart measures the restart time of running systems, once for each shutdown method in ways
// ("stop" or "kill -9").
func runRestart(ctx context.Context, o *options, r *report, systems []*system, ways ...string) error {
	updates := min(restartUpdates, o.load.keys)
	took := make([]map[string][]float64, len(systems))
	for i := range took {
		took[i] = map[string][]float64{}
	}
	for n := range o.pairs {
		for _, way := range ways {
			err := takeTurns(ctx, systems, n, func(at int, s *system) error {
				if err := s.update(ctx, updates, o.load); err != nil {
					return err
				}
				d, err := s.restart(ctx, o.load.keys, way == "stop")
				if err != nil {
					return fmt.Errorf("restart after %s: %w", way, err)
				}
				took[at][way] = append(took[at][way], d.Seconds())
				return nil
			})
			if err != nil {
				return err
			}
		}
	}
	var b strings.Builder
	fmt.Fprintf(&b, "Restart of %d members with %d keys, just after %d updates, "+
		"until all answer linearizable reads and are healthy, medians of %d:\n\n", systems[0].members(), o.load.keys, updates, o.pairs)
	b.WriteString("| system |")
	for _, way := range ways {
		fmt.Fprintf(&b, " after %s, s | x etcd |", way)
		var rounds [][]float64
		for i := range systems {
			rounds = append(rounds, took[i][way])
		}
		r.figures.addRounds("restart after "+way+", s", systems, rounds)
	}
	fmt.Fprintf(&b, "\n| --- |%s\n", strings.Repeat(" ---: |", 2*len(ways)))
	for i, s := range systems {
		fmt.Fprintf(&b, "| %s |", s.name)
		for _, way := range ways {
			x := "-"
			if systems[0].kind == kindEtcd {
				var ratios []float64
				for n, d := range took[i][way] {
					ratios = append(ratios, d/took[0][way][n])
				}
				x = fmt.Sprintf("%.2f", median(ratios))
			}
			fmt.Fprintf(&b, " %.2f | %s |", median(append([]float64(nil), took[i][way]...)), x)
		}
		b.WriteString("\n")
	}
	fmt.Println(b.String())
	r.more = append(r.more, b.String())
	return nil
}

// restartUpdates is the number of puts before each restart, so that a killed member has something
// to recover.
const restartUpdates = 20_000

// update puts n random keys, one by one.
func (s *system) update(ctx context.Context, n int, cfg loadConfig) error {
	cli, err := s.cluster.Client()
	if err != nil {
		return err
	}
	defer cli.Close()
	value := strings.Repeat("u", cfg.valueBytes)
	const parallel = 100
	errs := make(chan error, parallel)
	for p := range parallel {
		go func() {
			rng := rand.New(rand.NewPCG(uint64(p), 11))
			for i := p; i < n; i += parallel {
				if _, err := cli.Put(ctx, string(benchKey(rng.IntN(cfg.keys))), value); err != nil {
					errs <- fmt.Errorf("updating keys: %w", err)
					return
				}
			}
			errs <- nil
		}()
	}
	var all error
	for range parallel {
		all = errors.Join(all, <-errs)
	}
	return all
}

// restart stops all members and starts them again.
func (s *system) restart(ctx context.Context, keys int, orderly bool) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	end := s.cluster.KillAll
	if orderly {
		end = func() error { return s.cluster.StopAll(ctx) }
	}
	if err := end(); err != nil {
		return 0, err
	}
	began := time.Now()
	err := s.startMembers(ctx, func(ctx context.Context, cli *clientv3.Client) error {
		return untilDone(ctx, func(ctx context.Context) error {
			for n := range max(1, s.shards) { // one key of every shard
				if _, err := cli.Get(ctx, string(benchKey(keys*n/max(1, s.shards)))); err != nil {
					return err
				}
			}
			return nil
		})
	})
	return time.Since(began), err
}

// readCheck waits until a member that has just started serves reads.
type readCheck func(context.Context, *clientv3.Client) error

// startMembers starts all members, and waits until each has passed check and is healthy.
func (s *system) startMembers(ctx context.Context, check readCheck) error {
	for _, m := range s.cluster.Members {
		if err := m.Start(); err != nil {
			return err
		}
	}
	errs := make([]error, len(s.cluster.Members))
	var wg sync.WaitGroup
	for i, m := range s.cluster.Members {
		wg.Go(func() { errs[i] = s.waitForMember(ctx, m, check) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

func (s *system) waitForMember(ctx context.Context, m *cluster.Member, check readCheck) error {
	if err := m.WaitReady(ctx); err != nil {
		return err
	}
	cli, err := s.cluster.Client(m)
	if err != nil {
		return err
	}
	defer cli.Close()
	if err := check(ctx, cli); err != nil {
		return err
	}
	return untilDone(ctx, m.Health)
}
