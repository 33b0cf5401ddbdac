package balance

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// Shard is what is known of one shard.
type Shard struct {
	ID uint64
	// Owner is the member that serves it, zero if none is known.
	Owner uint64
	// Voters are the members whose replicas vote and stay.
	Voters []uint64
	// Crowding counts the pairs of its replicas that share a zone.
	Crowding int
	// Busy: an operation is in progress with it.
	Busy bool
	// Preferred is the member that shall own it; zero for any. Automatic: the
	// preference was decided here.
	Preferred uint64
	Automatic bool
	// Bytes is its size on disk, Reads and Writes are requests per second.
	Bytes         int64
	Reads, Writes float64
	// Middle halves its size, Balanced its writes; nil if no key does.
	Middle, Balanced []byte
}

// Member is what is known of one member.
type Member struct {
	ID uint64
	// Alive: it is connected, and reported.
	Alive bool
	// CPU is the share of its CPUs that it uses, 0 to 1; negative if unknown.
	CPU float64
}

// Observation is a snapshot of the cluster's load.
type Observation struct {
	// Now is monotonic.
	Now       time.Duration
	Sequencer uint64
	Members   []Member
	// Shards are in the order of their keys.
	Shards   []Shard
	Settings Settings
}

// Settings are those of the cluster that matter here.
type Settings struct {
	SplitBySize, SplitByLoad, BalanceOwners, OwnersFollow bool
	SplitBytes                                            int64
	SplitWrites                                           float64
	// SpreadCPU is a share, 0 to 1.
	SpreadCPU                  float64
	SplitsPerMin, HandOverPMin int
	// MergeSmall: neighbours that have been cold for MergeAfter and together take no more than
	// MergeBytes are merged.
	MergeSmall   bool
	MergeBytes   int64
	MergeAfter   time.Duration
	MergesPerMin int
}

// Kind is what is decided.
type Kind string

const (
	Split    Kind = "split"
	HandOver Kind = "transfer"
	// Forget removes an owner preference that the balancer has set.
	Forget Kind = "forget"
	// Merge gives a shard the keys of its right neighbour.
	Merge Kind = "merge"
)

// Decision is one thing to do.
type Decision struct {
	Kind  Kind
	Shard uint64
	// Key is where a split cuts.
	Key []byte
	// Member is who shall own the shard.
	Member uint64
	// Right is the shard that is absorbed.
	Right uint64
	// Why is the reason, for operators.
	Why string
}

const (
	// hotFor is how long a load must last until its shard is split.
	hotFor = 30 * time.Second
	// restAfter is the cooldown of a shard after a change.
	restAfter = 2 * time.Minute
	// strainedFor is how long the sequencer's member must be short of CPU before owners leave it,
	// and relaxedFor how long it must be idle before they return.
	strainedFor = 30 * time.Second
	relaxedFor  = 10 * time.Minute
	// relaxedBelow is the part of the threshold below which it counts as idle, and
	// margin how much less CPU a receiver must use.
	relaxedBelow = 0.5
	margin       = 0.25
	// idleWeight is the cost of an idle shard's timers, in writes per second.
	idleWeight = 10
	// readWeight is the cost of a read for the owner, relative to a write.
	readWeight = 0.5
	// Owners are spread when a member's load deviates from the mean by unevenFrom for unevenFor,
	// until all loads are within evenFrom. Both are fractions of the mean.
	unevenFrom = 0.08
	unevenFor  = 30 * time.Second
	evenFrom   = 0.04
	// better is the highest load that the receiver of an owner may have afterward, relative to the
	// donor's load before.
	better = 0.98
	// runsPerMinute is about how often the balancer runs. The per-minute limit on moves is divided
	// among the runs.
	runsPerMinute = 12
)

// Balancer tracks how long conditions have lasted, and its recent decisions.
type Balancer struct {
	// seen are the shards of the last look; nil before the first.
	seen   map[uint64]bool
	hot    map[uint64]time.Duration
	rest   map[uint64]time.Duration
	splits []time.Duration
	handed []time.Duration
	// cold is since when each shard has been cold, and merges when recent merges were started.
	cold     map[uint64]time.Duration
	merges   []time.Duration
	strained *time.Duration
	relaxed  *time.Duration
	// uneven is since when loads have been uneven. spreads means that owners are being spread.
	uneven  *time.Duration
	spreads bool
}

// New returns a balancer that has seen nothing.
func New() *Balancer {
	return &Balancer{hot: map[uint64]time.Duration{}, rest: map[uint64]time.Duration{}}
}

// Decide returns the decisions for an observation, and assumes that the caller carries them out.
func (b *Balancer) Decide(o Observation) []Decision {
	b.remember(o)
	var decisions []Decision
	done := map[uint64]bool{}
	for _, decide := range []func(Observation) []Decision{b.split, b.merge, b.owners} {
		for _, d := range decide(o) {
			if !done[d.Shard] && !done[d.Right] {
				done[d.Shard], done[d.Right] = true, d.Right != 0
				b.rest[d.Shard] = o.Now
				decisions = append(decisions, d)
			}
		}
	}
	return decisions
}

// remember records since when each condition has held, and drops shards that no longer exist.
func (b *Balancer) remember(o Observation) {
	hot, rest := map[uint64]time.Duration{}, map[uint64]time.Duration{}
	seen := map[uint64]bool{}
	for _, s := range o.Shards {
		seen[s.ID] = true
		at, rests := b.rest[s.ID]
		if !rests && b.seen != nil && !b.seen[s.ID] {
			// The shard was just split off, so its size and load have not stabilized.
			at, rests = o.Now, true
		}
		if rests && o.Now-at < restAfter {
			rest[s.ID] = at
		}
		if s.Writes <= o.Settings.SplitWrites {
			continue
		}
		since, ok := b.hot[s.ID]
		if !ok {
			since = o.Now
		}
		hot[s.ID] = since
	}
	b.seen, b.hot, b.rest = seen, hot, rest
	old := func(at time.Duration) bool { return o.Now-at >= time.Minute }
	b.splits, b.handed = slices.DeleteFunc(b.splits, old), slices.DeleteFunc(b.handed, old)
	b.merges = slices.DeleteFunc(b.merges, old)
	b.noteCold(o)

	cpu := cpuOf(o, o.Sequencer)
	note(&b.strained, o.Now, cpu >= o.Settings.SpreadCPU)
	note(&b.relaxed, o.Now, cpu >= 0 && cpu < o.Settings.SpreadCPU*relaxedBelow)
}

// note keeps since when a condition holds; nil while it does not.
func note(since **time.Duration, now time.Duration, holds bool) {
	switch {
	case !holds:
		*since = nil
	case *since == nil:
		*since = &now
	}
}

func lasts(since *time.Duration, now, long time.Duration) bool {
	return since != nil && now-*since >= long
}

func cpuOf(o Observation, member uint64) float64 {
	for _, m := range o.Members {
		if m.ID == member && m.Alive {
			return m.CPU
		}
	}
	return -1
}

// idle reports whether something may be done with a shard now.
func (b *Balancer) idle(s Shard) bool {
	_, rests := b.rest[s.ID]
	return !s.Busy && s.Owner != 0 && !rests
}

// split decides which shards to split, starting with those that exceed their limit the most.
func (b *Balancer) split(o Observation) []Decision {
	type candidate struct {
		Decision
		excess float64
	}
	var all []candidate
	for _, s := range o.Shards {
		since, hot := b.hot[s.ID]
		switch {
		case !b.idle(s):
		case o.Settings.SplitBySize && s.Bytes > o.Settings.SplitBytes && s.Middle != nil:
			all = append(all, candidate{Decision{Kind: Split, Shard: s.ID, Key: s.Middle,
				Why: fmt.Sprintf("its size is %d bytes, above the limit of %d",
					s.Bytes, o.Settings.SplitBytes)}, float64(s.Bytes) / float64(o.Settings.SplitBytes)})
		case o.Settings.SplitByLoad && hot && o.Now-since >= hotFor && s.Balanced != nil:
			all = append(all, candidate{Decision{Kind: Split, Shard: s.ID, Key: s.Balanced,
				Why: fmt.Sprintf("it has %.0f writes per second, above the limit of %.0f",
					s.Writes, o.Settings.SplitWrites)}, s.Writes / o.Settings.SplitWrites})
		}
	}
	slices.SortStableFunc(all, func(x, y candidate) int {
		return cmp.Or(cmp.Compare(y.excess, x.excess), cmp.Compare(x.Shard, y.Shard))
	})
	var decisions []Decision
	for _, c := range all[:min(len(all), max(o.Settings.SplitsPerMin-len(b.splits), 0))] {
		b.splits = append(b.splits, o.Now)
		decisions = append(decisions, c.Decision)
	}
	return decisions
}
