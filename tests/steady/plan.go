package steady

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/load"
	"github.com/kvd-io/kvd/tests/internal/probe"
)

const (
	// replicas is the number of replicas per shard.
	replicas = 3
	// operationTimeout limits one operation, and the wait for the previous one to finish.
	operationTimeout = 3 * time.Minute
	// stopTimeout limits a member's graceful shutdown.
	stopTimeout  = time.Minute
	pollInterval = 50 * time.Millisecond
)

// Figures are the statistics of one phase of a Plan.
type Figures = load.Figures

// Print writes the statistics as a Markdown table.
func Print(w io.Writer, all []Figures) { load.Print(w, all) }

// Plan is a sequence of administrative operations to run under load.
type Plan struct {
	// Kvctl is the path of kvctl. Leave it empty if the members are etcd servers, for a plan that
	// only restarts them.
	Kvctl string
	// Splits, Merges, Transfers and Moves say how often to run each kind of shard operation. Merges
	// must not exceed Splits. Moves requires more members than a shard has replicas. A plan with
	// transfers or moves turns the cluster setting balance-replicas off.
	Splits, Merges, Transfers, Moves int
	// Restarts is the number of rolling restarts.
	Restarts int
	// Rolls lists the builds to upgrade or downgrade to, in order. Each build is installed with a
	// rolling restart. After each member has restarted, the plan runs each administrative operation
	// that a three-member cluster supports once.
	Rolls []Build
	// Rolled, if set, is called once, after the first member has restarted with the first build in
	// Rolls.
	Rolled func(ctx context.Context, first *cluster.Member) error
	// Quiet is how long the client load runs without any maintenance, at the beginning and at the
	// end.
	Quiet time.Duration
	// Writers is the number of writing clients.
	Writers int
	// Log reports progress.
	Log func(format string, args ...any)
}

// run holds the state of one execution of a [Plan].
type run struct {
	Plan
	ctx  context.Context
	c    *cluster.Cluster
	load *load.Steady
	// retries counts the operations that had to be repeated because they were rejected or aborted.
	// For example, a merge is aborted when a disk stalls.
	retries int
}

// Run executes the plan and returns statistics for each kind of operation. It fails if an operation
// fails or a client sees an error.
func (p Plan) Run(ctx context.Context, c *cluster.Cluster, clients []*clientv3.Client) ([]Figures, error) {
	r := &run{Plan: p, ctx: ctx, c: c}
	if len(c.Members) > replicas+1 { // the default is higher from five members on
		if _, err := c.Kvctl(ctx, p.Kvctl, "cluster", "settings", "set", "replicas", fmt.Sprint(replicas)); err != nil {
			return nil, err
		}
		if _, err := r.settled(); err != nil {
			return nil, err
		}
	}
	if p.Transfers+p.Moves > 0 {
		// Turn replica balancing off. The scheduler could otherwise move a replica that this plan
		// has just chosen as the source or target of an operation.
		if _, err := c.Kvctl(ctx, p.Kvctl, "cluster", "settings", "set", "balance-replicas", "off"); err != nil {
			return nil, err
		}
	}
	for i := range load.Keys {
		if _, err := clients[0].Put(ctx, load.Key(i), strings.Repeat("x", 100)); err != nil {
			return nil, err
		}
	}
	var err error
	if r.load, err = load.StartSteady(ctx, clients, load.SteadyOptions{Writers: p.Writers, Pairs: true, Lease: true}); err != nil {
		return nil, err
	}
	acted := r.act()
	figures, err := r.load.Finish()
	return figures, errors.Join(acted, err)
}

func (r *run) act() error {
	for _, step := range []struct {
		n    int
		name string
		do   func(n int) error
	}{
		{1, "quiet", r.quiet},
		{r.Splits, "splits", r.splits},
		{r.Merges, "merges", r.merges},
		{r.Transfers, "transfers of ownership", r.transfers},
		{r.Moves, "moves of a replica", r.moves},
		{r.Restarts, fmt.Sprintf("rolling restarts of %d members", len(r.c.Members)), r.restarts},
		{len(r.Rolls), fmt.Sprintf("changes of the build of %d members", len(r.c.Members)), r.rolls},
		{1, "quiet again", r.quiet},
	} {
		if step.n == 0 {
			continue
		}
		name := step.name
		if step.n > 1 || !strings.HasPrefix(name, "quiet") {
			name = fmt.Sprint(step.n, " ", name)
		}
		r.retries = 0
		began := time.Now()
		r.load.Phase(name)
		if err := step.do(step.n); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		took := time.Since(began).Round(100 * time.Millisecond)
		r.Log("%s: %v, %d retries, %d errors so far", name, took, r.retries, r.load.Errors())
	}
	return nil
}

func (r *run) quiet(int) error {
	timeutil.Sleep(r.ctx, r.Quiet)
	return r.ctx.Err()
}

// until calls cond until it succeeds, for operationTimeout at most.
func (r *run) until(cond func(ctx context.Context) error) error {
	ctx, cancel := context.WithTimeout(r.ctx, operationTimeout)
	defer cancel()
	return probe.Until(ctx, pollInterval, cond)
}

// settled waits until all shards are fully replicated and idle, and returns them.
func (r *run) settled() (all []cluster.Shard, err error) {
	err = r.until(func(ctx context.Context) (err error) {
		if all, err = r.c.Shards(ctx, r.Kvctl); err != nil {
			return err
		}
		return probe.Settled(all, min(replicas, len(r.c.Members)))
	})
	return all, err
}

// request repeats a `kvctl shard` command until it has taken effect. The given function decides
// that from the current list of shards. The exit code of kvctl is ignored.
func (r *run) request(args []string, reached func([]cluster.Shard) bool) error {
	first := true
	return r.until(func(ctx context.Context) error {
		if !first {
			r.retries++
		}
		first = false
		_, failed := r.c.Kvctl(ctx, r.Kvctl, append([]string{"shard"}, args...)...)
		all, err := r.c.Shards(ctx, r.Kvctl)
		if err != nil {
			return err
		}
		if reached(all) {
			return nil
		}
		return fmt.Errorf("kvctl shard %s had no effect: %w", strings.Join(args, " "), failed)
	})
}

func find(all []cluster.Shard, id uint64) *cluster.Shard {
	for i := range all {
		if all[i].ID == id {
			return &all[i]
		}
	}
	return nil
}

func (r *run) split(key string) error {
	return r.request([]string{"split", key}, func(all []cluster.Shard) bool {
		return slices.ContainsFunc(all, func(s cluster.Shard) bool { return s.Start == key })
	})
}

func (r *run) merge(left, right uint64) error {
	return r.request([]string{"merge", fmt.Sprint(left), fmt.Sprint(right)}, func(all []cluster.Shard) bool {
		return find(all, right) == nil && find(all, left) != nil
	})
}

func (r *run) transfer(id uint64, to string) error {
	return r.request([]string{"transfer", fmt.Sprint(id), to}, func(all []cluster.Shard) bool {
		now := find(all, id)
		return now != nil && now.Owner != nil && now.Owner.Name == to
	})
}

// splits splits at n evenly spaced keys, in a shuffled order.
func (r *run) splits(n int) error {
	for i := range n {
		// Multiplying by 7 modulo n shuffles the order of the split keys. If n is a multiple of 7,
		// some keys repeat, so there are fewer than n splits.
		if err := r.split(load.Key((i*7%n)*load.Keys/n + load.Keys/n/2)); err != nil {
			return err
		}
	}
	return nil
}

// merges merges every second shard into its left neighbor, n times in all.
func (r *run) merges(n int) error {
	for i := range n {
		all, err := r.settled()
		if err != nil {
			return err
		}
		if len(all) < 2 {
			return fmt.Errorf("after %d merges there is nothing left to merge", i)
		}
		at := i % (len(all) - 1)
		if err := r.merge(all[at].ID, all[at+1].ID); err != nil {
			return err
		}
	}
	return nil
}

// eachShard calls do n times, cycling through the shards. It lists them again before each call,
// because the scheduler also moves owners.
func (r *run) eachShard(n int, do func(i int, s *cluster.Shard) error) error {
	all, err := r.settled()
	if err != nil {
		return err
	}
	for i := range n {
		listed, err := r.c.Shards(r.ctx, r.Kvctl)
		if err != nil {
			return err
		}
		s := find(listed, all[i%len(all)].ID)
		if s == nil {
			return fmt.Errorf("shard %d is gone", all[i%len(all)].ID)
		}
		if err := do(i, s); err != nil {
			return err
		}
	}
	return nil
}

func (r *run) transfers(n int) error {
	return r.eachShard(n, func(i int, s *cluster.Shard) error {
		voters := s.Voters()
		to := voters[i%len(voters)]
		if s.Owner != nil && to == s.Owner.Name {
			to = voters[(i+1)%len(voters)]
		}
		return r.transfer(s.ID, to)
	})
}

// moves makes n replica moves, cycling through the shards. Each move goes to the member that has no
// replica of the shard. Every fourth move picks the owner's replica.
func (r *run) moves(n int) error {
	return r.eachShard(n, func(i int, s *cluster.Shard) error {
		from, to := s.Voters()[i/2%replicas], ""
		if i%4 == 0 && s.Owner != nil {
			from = s.Owner.Name
		}
		for _, m := range r.c.Members {
			if !slices.Contains(s.Voters(), m.Name) {
				to = m.Name
			}
		}
		return r.request([]string{"move", fmt.Sprint(s.ID), from, to}, func(all []cluster.Shard) bool {
			now := find(all, s.ID)
			return now != nil && now.Whole(replicas) && !slices.Contains(now.Voters(), from) && slices.Contains(now.Voters(), to)
		})
	})
}

// restarts runs n rolling restarts. The next member stops only after the previous one is healthy
// and all shards have settled.
func (r *run) restarts(n int) error {
	for range n {
		for _, m := range r.c.Members {
			if err := r.restart(m); err != nil {
				return fmt.Errorf("restart of %s: %w", m.Name, err)
			}
		}
	}
	return nil
}

func (r *run) restart(m *cluster.Member) error {
	ctx, cancel := context.WithTimeout(r.ctx, operationTimeout)
	defer cancel()
	began := time.Now()
	stopping, done := context.WithTimeout(ctx, stopTimeout)
	err := m.Stop(stopping)
	done()
	if err != nil {
		return err
	}
	if err := m.Process().Err(); err != nil && r.Kvctl != "" {
		// Require a clean exit only from kvd. An etcd member always reports the signal that stopped
		// it as an error. r.Kvctl is empty if the members are etcd servers.
		return fmt.Errorf("it exited with %w", err)
	}
	stopped := time.Since(began)
	if err := m.Start(); err != nil {
		return err
	}
	if err := m.WaitReady(ctx); err != nil {
		return err
	}
	if err := m.WaitHealthy(ctx); err != nil {
		return err
	}
	if r.Kvctl != "" {
		if _, err := r.settled(); err != nil {
			return err
		}
	}
	r.Log("%s: stopped within %v, recovered after %v, %d errors so far",
		m.Name, stopped.Round(time.Millisecond), time.Since(began).Round(time.Millisecond), r.load.Errors())
	return nil
}
