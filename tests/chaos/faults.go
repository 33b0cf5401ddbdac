package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/damage"
	"github.com/kvd-io/kvd/tests/traffic"
)

// fault is one way to break a cluster. inject starts the fault and returns the function that heals
// it, or nil if it heals automatically.
type fault struct {
	name   string
	hold   [2]time.Duration // minimum and maximum duration
	inject func(ctx context.Context, r *round, rng *rand.Rand) (heal func(context.Context) error, err error)
	// disk is set if the fault needs a member with its own disk.
	disk bool
}

const second = time.Second

// moveFault is the name of the fault that moves a replica. A move needs a member that has no
// replica of the shard, so a round whose plan includes this fault starts one more member.
const moveFault = "move"

// faults lists all faults. Their durations vary around the election timeout of one second, so that
// a short fault tests that the cluster rides it out, and a long fault tests failover.
var faults = []fault{
	{"kill-owner", [2]time.Duration{0, 2 * second}, killing(owner), false},
	{"kill-sequencer", [2]time.Duration{0, 2 * second}, killing(sequencer), false},
	{"kill-anchor", [2]time.Duration{0, 2 * second}, killing(anchor), false},
	{"kill-any", [2]time.Duration{0, 3 * second}, killing(anyMember), false},
	{"kill-all", [2]time.Duration{0, second / 2}, killAll, false},
	{"restart-owner", [2]time.Duration{0, second}, restarting(owner), false},
	{"restart-sequencer", [2]time.Duration{0, second}, restarting(sequencer), false},
	{"pause-owner", [2]time.Duration{1300 * time.Millisecond, 3 * second}, pausing(owner), false},
	{"pause-sequencer", [2]time.Duration{1300 * time.Millisecond, 3 * second}, pausing(sequencer), false},
	{"pause-anchor", [2]time.Duration{1300 * time.Millisecond, 3 * second}, pausing(anchor), false},
	{"pause-short", [2]time.Duration{100 * time.Millisecond, 900 * time.Millisecond}, pausing(anyMember), false},
	{"isolate-owner", [2]time.Duration{second, 4 * second}, isolating(owner), false},
	{"isolate-sequencer", [2]time.Duration{second, 4 * second}, isolating(sequencer), false},
	{"isolate-anchor", [2]time.Duration{second, 4 * second}, isolating(anchor), false},
	{"cut-pair", [2]time.Duration{second, 4 * second}, cutPair, false},
	{"one-way", [2]time.Duration{second, 4 * second}, oneWay, false},
	{"deaf", [2]time.Duration{second, 4 * second}, cutOneDirection(true), false},
	{"mute", [2]time.Duration{second, 4 * second}, cutOneDirection(false), false},
	{"delay", [2]time.Duration{second, 3 * second}, delay, false},
	{"loss", [2]time.Duration{second, 3 * second}, loss, false},
	{"reset", [2]time.Duration{0, second / 2}, reset, false},
	{"split", [2]time.Duration{0, second}, split, false},
	{"transfer", [2]time.Duration{0, second}, transfer, false},
	{moveFault, [2]time.Duration{0, 2 * second}, move, false},
	{"rebuild", [2]time.Duration{0, 2 * second}, rebuild, false},
	{"compact", [2]time.Duration{0, second / 2}, compact, false},
	{"lag", [2]time.Duration{2500 * time.Millisecond, 5 * second}, lag, false},
	{"stutter", [2]time.Duration{second, 3 * second}, stutter, false},
	{"merge", [2]time.Duration{0, second}, merge, false},
	{"move-leader", [2]time.Duration{0, second}, moveLeader, false},
	{"damage", [2]time.Duration{0, second}, corruptStore, false},
	{"disk-full", [2]time.Duration{second, 3 * second}, diskFull, true},
	{"disk-frozen", [2]time.Duration{second / 2, 3 * second}, diskFrozen, true},
}

// role selects the member that a fault targets.
type role func(context.Context, *round, *rand.Rand) (*cluster.Member, error)

func anyMember(_ context.Context, r *round, rng *rand.Rand) (*cluster.Member, error) {
	return r.cluster.Members[rng.IntN(len(r.cluster.Members))], nil
}

// owner picks the owner of a random key's shard, so members that own more keys are picked more
// often.
func owner(ctx context.Context, r *round, rng *rand.Rand) (*cluster.Member, error) {
	return r.ownerOf(ctx, traffic.Key(rng.IntN(traffic.Keys)))
}

// anchor picks the owner of the last shard that clients write to. That shard is the anchor of most
// cross-shard transactions, which means that it records their commit decision.
func anchor(ctx context.Context, r *round, _ *rand.Rand) (*cluster.Member, error) {
	return r.ownerOf(ctx, traffic.Key(traffic.Keys-1))
}

func sequencer(ctx context.Context, r *round, _ *rand.Rand) (*cluster.Member, error) {
	return r.sequencer(ctx)
}

type injectFunc = func(context.Context, *round, *rand.Rand) (func(context.Context) error, error)

func killing(who role) injectFunc {
	return func(ctx context.Context, r *round, rng *rand.Rand) (func(context.Context) error, error) {
		m, err := who(ctx, r, rng)
		if err != nil {
			return nil, err
		}
		if err := r.kill(m); err != nil {
			return nil, err
		}
		return func(context.Context) error { return r.start(m) }, nil
	}
}

func killAll(_ context.Context, r *round, _ *rand.Rand) (func(context.Context) error, error) {
	for _, m := range r.cluster.Members {
		if err := r.kill(m); err != nil {
			return nil, err
		}
	}
	return func(context.Context) error {
		var errs []error
		for _, m := range r.cluster.Members {
			errs = append(errs, r.start(m))
		}
		return errors.Join(errs...)
	}, nil
}

// restarting returns a fault that restarts a member gracefully: the member drains, transfers its
// shards and exits. Healing the fault starts the member again.
func restarting(who role) injectFunc {
	return func(ctx context.Context, r *round, rng *rand.Rand) (func(context.Context) error, error) {
		m, err := who(ctx, r, rng)
		if err != nil {
			return nil, err
		}
		if err := r.stop(ctx, m); err != nil {
			return nil, err
		}
		return func(context.Context) error { return r.start(m) }, nil
	}
}

func pausing(who role) injectFunc {
	return func(ctx context.Context, r *round, rng *rand.Rand) (func(context.Context) error, error) {
		m, err := who(ctx, r, rng)
		if err != nil {
			return nil, err
		}
		if !m.Running() {
			return nil, nil
		}
		return func(context.Context) error { return m.Resume() }, m.Pause()
	}
}

func isolating(who role) injectFunc {
	return func(ctx context.Context, r *round, rng *rand.Rand) (func(context.Context) error, error) {
		m, err := who(ctx, r, rng)
		if err != nil {
			return nil, err
		}
		r.cluster.Network.Isolate(m.Index)
		return r.networkHealer(rng), nil
	}
}

// pair picks two different members.
func pair(r *round, rng *rand.Rand) (a, b int) {
	p := rng.Perm(len(r.cluster.Members))
	return p[0], p[1]
}

func cutPair(_ context.Context, r *round, rng *rand.Rand) (func(context.Context) error, error) {
	a, b := pair(r, rng)
	r.cluster.Network.Cut(a, b)
	r.cluster.Network.Cut(b, a)
	return r.networkHealer(rng), nil
}

func oneWay(_ context.Context, r *round, rng *rand.Rand) (func(context.Context) error, error) {
	r.cluster.Network.Cut(pair(r, rng))
	return r.networkHealer(rng), nil
}

// cutOneDirection cuts all incoming links of a member if deaf is set, and otherwise all outgoing
// links.
func cutOneDirection(deaf bool) injectFunc {
	return func(_ context.Context, r *round, rng *rand.Rand) (func(context.Context) error, error) {
		m := rng.IntN(len(r.cluster.Members))
		for other := range r.cluster.Members {
			switch {
			case other == m:
			case deaf:
				r.cluster.Network.Cut(other, m)
			default:
				r.cluster.Network.Cut(m, other)
			}
		}
		return r.networkHealer(rng), nil
	}
}

func delay(_ context.Context, r *round, rng *rand.Rand) (func(context.Context) error, error) {
	m, d := rng.IntN(len(r.cluster.Members)), time.Duration(5+rng.IntN(150))*time.Millisecond
	for other := range r.cluster.Members {
		if other != m {
			r.cluster.Network.Delay(m, other, d, d)
			r.cluster.Network.Delay(other, m, d, d)
		}
	}
	return r.networkHealer(rng), nil
}

func loss(_ context.Context, r *round, rng *rand.Rand) (func(context.Context) error, error) {
	share := 0.02 + 0.3*rng.Float64()
	for a := range r.cluster.Members {
		for b := range r.cluster.Members {
			if a != b {
				r.cluster.Network.Lose(a, b, share)
			}
		}
	}
	return r.networkHealer(rng), nil
}

func reset(_ context.Context, r *round, _ *rand.Rand) (func(context.Context) error, error) {
	r.cluster.Network.Reset()
	return nil, nil
}

// networkHealer returns a function that removes all network faults. Half of the time, the function
// first closes all peer connections, which drops the delayed data.
func (r *round) networkHealer(rng *rand.Rand) func(context.Context) error {
	breaks := rng.IntN(2) == 0
	return func(context.Context) error {
		if breaks {
			r.cluster.Network.Reset()
		}
		r.cluster.Network.Heal()
		return nil
	}
}

// runInBackground runs an administrative operation in a goroutine, so that it can overlap with
// later faults. An error from the operation is logged and does not fail the test.
func (r *round) runInBackground(ctx context.Context, what string, do func(context.Context) error) {
	r.background.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
		defer cancel()
		if err := do(ctx); err != nil {
			r.cfg.Log("%s: %v", what, err)
		}
	})
}

// split splits a shard under load. It runs in the background, because an overlapping fault may
// block it.
func split(ctx context.Context, r *round, rng *rand.Rand) (func(context.Context) error, error) {
	at := traffic.Key(1 + rng.IntN(traffic.Keys-1))
	if !r.reserveSplit() {
		return nil, nil
	}
	r.runInBackground(ctx, "split at "+at, func(ctx context.Context) error { return r.split(ctx, at) })
	return nil, nil
}

// merge merges a shard with its right neighbor in the background, and sometimes cancels the merge.
// It picks the shard of a key in the first half of the key space, because the last shard has no
// right neighbor.
func merge(ctx context.Context, r *round, rng *rand.Rand) (func(context.Context) error, error) {
	key, cancels := traffic.Key(rng.IntN(traffic.Keys/2)), rng.IntN(4) == 0
	after := time.Duration(rng.IntN(60)) * time.Millisecond
	r.background.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
		defer cancel()
		if err := r.merge(ctx, key, cancels, after); err != nil {
			r.cfg.Log("merge of the shard of %s: %v", key, err)
		}
	})
	return nil, nil
}

// transfer requests an ownership transfer in the background.
func transfer(ctx context.Context, r *round, rng *rand.Rand) (func(context.Context) error, error) {
	key, member := traffic.Key(rng.IntN(traffic.Keys)), r.cluster.Members[rng.IntN(len(r.cluster.Members))]
	r.runInBackground(ctx, "transfer of the shard of "+key+" to "+member.Name, func(ctx context.Context) error { return r.transfer(ctx, key, member) })
	return nil, nil
}

// moveLeader hands the sequencer over to another member in the background.
func moveLeader(ctx context.Context, r *round, rng *rand.Rand) (func(context.Context) error, error) {
	offset := 1 + rng.IntN(len(r.cluster.Members)-1)
	r.runInBackground(ctx, "move-leader", func(ctx context.Context) error {
		from, err := r.sequencer(ctx)
		for id, m := range r.ids {
			if err == nil && m.Index == (from.Index+offset)%len(r.cluster.Members) {
				_, err = r.plain[from.Index].MoveLeader(ctx, id)
			}
		}
		return err
	})
	return nil, nil
}

// move moves a replica of a random shard to a member that has no replica of that shard. It runs in
// the background, and the move must survive the loss of the member that received the request.
func move(ctx context.Context, r *round, rng *rand.Rand) (func(context.Context) error, error) {
	key, pick := traffic.Key(rng.IntN(traffic.Keys)), rng.Uint64()
	r.runInBackground(ctx, "move of a replica of the shard of "+key, func(ctx context.Context) error { return r.move(ctx, key, pick) })
	return nil, nil
}

// rebuild makes the cluster rebuild a healthy replica from the shard's other replicas. It runs in
// the background. The rebuild must finish even if the member that received the request fails.
func rebuild(ctx context.Context, r *round, rng *rand.Rand) (func(context.Context) error, error) {
	key, pick := traffic.Key(rng.IntN(traffic.Keys)), rng.Uint64()
	r.runInBackground(ctx, "rebuild of a replica of the shard of "+key, func(ctx context.Context) error { return r.rebuild(ctx, key, pick) })
	return nil, nil
}

// compact compacts the store at a random recent revision. The test's full-range watches record the
// events for the final checks, and must not miss any. The compaction revision is therefore up to
// 100 revisions below the revision that the slowest of these watches has reached.
func compact(ctx context.Context, r *round, rng *rand.Rand) (func(context.Context) error, error) {
	rev := r.watchers.Position() - rng.Int64N(100)
	if rev < 2 {
		return nil, nil
	}
	c := r.clients[rng.IntN(len(r.clients))]
	r.background.Go(func() { r.compact(ctx, c, rev, rng.IntN(2) == 0) })
	return nil, nil
}

// lag keeps a member down until its shards' Raft logs are truncated, so that it needs a snapshot to
// catch up. Half of the time it also splits a shard meanwhile.
func lag(ctx context.Context, r *round, rng *rand.Rand) (func(context.Context) error, error) {
	m := r.cluster.Members[rng.IntN(len(r.cluster.Members))]
	if err := r.kill(m); err != nil {
		return nil, err
	}
	burst(ctx, r, rng)
	if rng.IntN(2) == 0 {
		if _, err := split(ctx, r, rng); err != nil {
			return nil, err
		}
	}
	return func(context.Context) error { return r.start(m) }, nil
}

// burst starts background clients that write to a few keys as fast as possible, so that the Raft
// logs grow past their truncation threshold.
func burst(ctx context.Context, r *round, rng *rand.Rand) {
	for range 4 {
		c := r.traffic.Client(300+r.nextClient(), r.clients[0].Member, r.plain[0], rand.New(rand.NewPCG(rng.Uint64(), 0)))
		r.background.Go(func() {
			for range snapshotEntries {
				if _, err := c.Do(ctx, c.Burst()); err != nil {
					return
				}
			}
		})
	}
}

// stutter repeatedly pauses a member for 10 to 160 ms, to simulate an overloaded machine or a slow
// disk.
func stutter(ctx context.Context, r *round, rng *rand.Rand) (func(context.Context) error, error) {
	m := r.cluster.Members[rng.IntN(len(r.cluster.Members))]
	still := time.Duration(10+rng.IntN(150)) * time.Millisecond
	stop, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		for {
			for _, step := range []func() error{m.Pause, m.Resume} {
				if !m.Running() || step() != nil {
					return
				}
				select {
				case <-time.After(still):
				case <-stop:
					return
				case <-ctx.Done():
					return
				}
			}
		}
	}()
	return func(context.Context) error {
		close(stop)
		<-done
		if !m.Running() {
			return nil
		}
		return m.Resume()
	}, nil
}

// corruptStore corrupts a shard's store on a killed member. It always picks the same member,
// because data that a quorum has lost cannot be recovered.
func corruptStore(_ context.Context, r *round, rng *rand.Rand) (func(context.Context) error, error) {
	m := r.cluster.Members[r.cfg.Seed%uint64(len(r.cluster.Members))]
	if err := r.kill(m); err != nil {
		return nil, err
	}
	stores, err := damage.Shards(m.DataDir)
	if err != nil {
		return nil, err
	}
	if len(stores) > 0 {
		s, k := stores[rng.IntN(len(stores))], damage.Kinds[rng.IntN(len(damage.Kinds))]
		if err := s.Spoil(k, rng); err != nil {
			return nil, err
		}
		r.note("%s of shard %d on %s", k.Name, s.Shard, m.Name)
	}
	return func(context.Context) error { return r.start(m) }, nil
}

func diskFull(_ context.Context, r *round, _ *rand.Rand) (func(context.Context) error, error) {
	if r.disk == nil {
		return nil, nil
	}
	r.mayExit(r.cluster.Members[0])
	if err := r.disk.Fill(); err != nil {
		return nil, err
	}
	return func(context.Context) error {
		if err := r.disk.Empty(); err != nil {
			return err
		}
		return r.start(r.cluster.Members[0])
	}, nil
}

func diskFrozen(_ context.Context, r *round, _ *rand.Rand) (func(context.Context) error, error) {
	if r.disk == nil {
		return nil, nil
	}
	if err := r.disk.Freeze(); err != nil {
		return nil, fmt.Errorf("freezing a disk: %w", err)
	}
	return func(context.Context) error { return r.disk.Thaw() }, nil
}
