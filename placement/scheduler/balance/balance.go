package balance

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize"
)

// Shard is the observed state and load of one shard.
type Shard struct {
	ID uint64
	// Owner is the member that serves the shard, or zero if it is unknown.
	Owner uint64
	// Voters are the members with a voting replica that is not being removed.
	Voters []uint64
	// Crowding counts the pairs of the shard's replicas that share a zone.
	Crowding int
	// Busy is true while the shard has an operation in progress.
	Busy bool
	// Preferred is the preferred owner, or zero if there is none. Automatic is true if the
	// balancer, not an operator, set the preference.
	Preferred uint64
	Automatic bool
	// Bytes is the shard's size on disk. Reads and Writes are in requests per second.
	Bytes         int64
	Reads, Writes float64
	// TotalBytes includes history, which Bytes may omit. Empty is true if there are no current
	// keys.
	TotalBytes int64
	Empty      bool
	// SplitAutomatically is true if the balancer created the boundary at the shard's start.
	SplitAutomatically bool
	// CrossShard is the number of cross-shard transactions per second that use the shard.
	CrossShard float64
	// Middle is the split key that halves the shard's size, and Balanced is the split key that
	// halves its writes. Each is nil if there is no such key.
	Middle, Balanced []byte
	// WriteBytes is the size of the writes per second.
	WriteBytes float64
	// Wait is the part of the time in which writes have to wait for the shard's serial stages on
	// the owner, from 0 to 1. It is 0 if it is unknown.
	Wait float64
	// Unmeasured is true if the rates are unknown, because the shard or its owner is new.
	Unmeasured bool
	// Boundaries are the keys at which a split would divide the requests, in ascending order. If
	// there are none, Obstacle may say why. See [Balancer.NeedsBoundaries].
	Boundaries []Boundary
	Obstacle   string
}

// Boundary is a possible split key. Share is the part of the shard's requests below it.
type Boundary struct {
	Key   []byte
	Share float64
}

// Member is the observed state and load of one member.
type Member struct {
	ID uint64
	// Alive is true if the member is connected and has reported its load.
	Alive bool
	// CPU is the member's CPU utilization, from 0 to 1, or negative if it is unknown.
	CPU float64
	// Connected is true if the member is running, even if it has not reported.
	Connected bool
	// CPUs is the number of CPUs that the member may use. MachineCPU and MachineCPUs are like CPU
	// and CPUs, but for its whole machine. All are 0 if they are unknown.
	CPUs, MachineCPU, MachineCPUs float64
	// CPUWait is the average number of the member's threads that wait for a CPU. It is 0 unless all
	// members report it.
	CPUWait float64
	// Disk is the part of the time in which the member's writes are delayed by a busy disk.
	Disk float64
	// Requests is the number of requests per second that clients send to this member.
	// DirectClients is true if some of these clients follow the owners.
	Requests      float64
	DirectClients bool
	// OtherTenants is the part of the process's load that other clusters cause. Yields is true if
	// it is another cluster's turn to relieve the process.
	OtherTenants float64
	Yields       bool
	// Impaired is true if the member reports that it cannot own shards well. Such a member has
	// little load, and would otherwise look like the best receiver.
	Impaired bool
}

// Moves knows the rules for placing replicas, such as zones and disk space.
type Moves interface {
	// CanMove reports whether a shard's replica may move between two members.
	CanMove(shard, from, to uint64) bool
	// Reserve is like CanMove, but also applies the limits on concurrent copies. If it returns
	// true, the move counts toward them.
	Reserve(shard, from, to uint64) bool
	// CanMerge reports whether the members have the space to merge two shards.
	CanMerge(left, right Shard) bool
}

// Observation is a snapshot of the cluster's load.
type Observation struct {
	// Now is the time of the observation on a monotonic clock.
	Now       time.Duration
	Sequencer uint64
	Members   []Member
	// Shards is sorted by start key.
	Shards   []Shard
	Settings Settings
	Moves    Moves
}

// Settings are the cluster settings that the balancer uses.
type Settings struct {
	SplitBySize, SplitByLoad, BalanceOwners, OwnersFollow bool
	SplitBytes                                            int64
	SplitWrites                                           float64
	// SpreadCPU is the CPU utilization, from 0 to 1, at which a member counts as overloaded.
	SpreadCPU                  float64
	SplitsPerMin, HandOverPMin int
	// MergeSmall enables merging adjacent shards that have been nearly idle for MergeAfter and
	// whose combined size is at most MergeBytes.
	MergeSmall   bool
	MergeBytes   int64
	MergeAfter   time.Duration
	MergesPerMin int
	// MaxBytes is like SplitBytes, but includes history. 0 means no limit.
	MaxBytes int64
	// MergeEmpty enables undoing the balancer's own splits once they have no use.
	MergeEmpty bool
	// SplitOverloaded enables splitting the busiest shard of an overloaded member.
	SplitOverloaded bool
	// MaxShards, if positive, is the number of shards up to which such splits are allowed.
	MaxShards int
	// UndoBytes is the most data, including history, that is copied to undo such a split.
	UndoBytes int64
}

// Kind is the type of operation that a Decision starts.
type Kind string

const (
	Split    Kind = "split"
	HandOver Kind = "transfer"
	// Forget removes an owner preference that the balancer has set.
	Forget Kind = "forget"
	// Merge merges a shard's right neighbor, which holds the next higher keys, into the shard.
	Merge Kind = "merge"
	// Move moves a replica. It has been reserved in Observation.Moves.
	Move Kind = "move"
)

// Decision is one operation that the caller should start.
type Decision struct {
	Kind  Kind
	Shard uint64
	// Key is the split key of a Split. MoreKeys are further, higher split keys in ascending order.
	Key      []byte
	MoreKeys [][]byte
	// Member is the new owner of a HandOver, or receives the replica of a Move from From.
	Member, From uint64
	// Right is the shard that is merged into Shard, if Kind is Merge.
	Right uint64
	// Why explains the decision to operators.
	Why string
}

const (
	// hotFor is how long a shard's write rate must exceed the limit before the shard is split.
	hotFor = 30 * time.Second
	// cooldownPeriod is how long the balancer leaves a shard alone after an operation.
	cooldownPeriod = 2 * time.Minute
	// sizeSettlesAfter replaces cooldownPeriod for the split of a shard that is too large to move.
	// A small disk can fill up within cooldownPeriod.
	sizeSettlesAfter = 15 * time.Second
	// idleWeight is the load that an idle shard's timers put on the owner, expressed as an
	// equivalent number of writes per second.
	idleWeight = 10
	// These constants control when the balancer spreads shard owners. It starts when a member's
	// load has differed from the mean by more than 8% (unevenFrom) for 30 seconds (unevenFor). It
	// stops when all loads are within 4% (evenFrom) of the mean.
	unevenFrom = 0.08
	unevenFor  = 30 * time.Second
	evenFrom   = 0.04
	// maxReceiverLoad limits ownership transfers. After a transfer, the new owner's load must be
	// below this fraction of the load that the previous owner had before the transfer.
	maxReceiverLoad = 0.98
	// weightError is the error of a shard's weight for which a transfer must still help.
	weightError = 0.25
	// runsPerMinute is about how often the balancer runs per minute. It is used to divide the
	// per-minute limit on ownership transfers among the runs.
	runsPerMinute = 12
)

// Balancer decides which shards to split, merge, transfer or move. Between passes, it remembers
// its recent decisions and how long conditions such as high load have lasted.
type Balancer struct {
	// seen holds the shards of the previous observation. It is nil before the first one.
	seen      map[uint64]bool
	hot       map[uint64]time.Duration
	cooldown  map[uint64]time.Duration
	splits    []time.Duration
	transfers []time.Duration
	// cold holds the time at which each shard became nearly idle. merges holds the start times of
	// the merges in the last minute.
	cold    map[uint64]time.Duration
	merges  []time.Duration
	members map[uint64]memberHistory
	placed  map[uint64]*placedShard
	weights map[uint64]float64
	// decided holds the decisions of the current pass, by shard.
	decided map[uint64]Kind
	// bottlenecks and postponed are those of the last pass.
	bottlenecks []Bottleneck
	postponed   []Decision
	// sample is the number of further observations that need boundaries.
	sample int
	// transactional holds the time at which each shard last had many cross-shard transactions.
	// transactionsSince holds the time at which they began.
	transactional, transactionsSince map[uint64]time.Duration
	// uneven is the time at which the members' loads became unbalanced. spreads is true while
	// ownerships are being transferred to balance them.
	uneven  *time.Duration
	spreads bool
}

// New returns a balancer with no recorded observations.
func New() *Balancer {
	return &Balancer{cooldown: map[uint64]time.Duration{}}
}

// Rule proposes the decisions of one kind. The scheduler has the list of rules, and their order.
type Rule func(*Balancer, Observation) []Decision

// Apply returns those of a rule's decisions whose shards have no earlier decision in this pass. It
// assumes that the caller carries them out.
func (b *Balancer) Apply(rule Rule, o Observation) (decisions []Decision) {
	for _, d := range rule(b, o) {
		if b.decided[d.Shard] == "" && b.decided[d.Right] == "" {
			b.decided[d.Shard] = d.Kind
			if d.Right != 0 {
				b.decided[d.Right] = d.Kind
			}
			b.cooldown[d.Shard] = o.Now
			decisions = append(decisions, d)
		}
	}
	return decisions
}

// Observe begins a pass, in which the caller applies each rule at most once to the same
// observation. It records since when each shard or member has been overloaded or idle, and drops
// the shards that no longer exist.
func (b *Balancer) Observe(o Observation) {
	b.noteMembers(o)
	b.notePlaced(o)
	b.noteWeights(o)
	cooldown := map[uint64]time.Duration{}
	seen := map[uint64]bool{}
	for _, s := range o.Shards {
		seen[s.ID] = true
		at, coolingDown := b.cooldown[s.ID]
		if !coolingDown && b.seen != nil && !b.seen[s.ID] {
			// The shard was just split off, so its size and load have not stabilized.
			at, coolingDown = o.Now, true
		}
		if coolingDown && o.Now-at < cooldownPeriod {
			cooldown[s.ID] = at
		}
	}
	b.seen, b.cooldown = seen, cooldown
	b.hot = trackShards(b.hot, o, func(s Shard) bool { return s.Writes > o.Settings.SplitWrites })
	b.cold = trackShards(b.cold, o, func(s Shard) bool { return s.Owner != 0 && s.Writes <= coldWrites && s.Reads <= coldReads })
	old := func(at time.Duration) bool { return o.Now-at >= time.Minute }
	b.splits, b.transfers = slices.DeleteFunc(b.splits, old), slices.DeleteFunc(b.transfers, old)
	b.merges = slices.DeleteFunc(b.merges, old)
	b.noteTransactions(o)
	b.decided = map[uint64]Kind{}
}

// trackShards returns since when a condition has been true for each shard, given its last result.
func trackShards(last map[uint64]time.Duration, o Observation, holds func(Shard) bool) map[uint64]time.Duration {
	since := map[uint64]time.Duration{}
	for _, s := range o.Shards {
		if !holds(s) {
			continue
		}
		began, known := last[s.ID]
		if !known {
			began = o.Now
		}
		since[s.ID] = began
	}
	return since
}

// trackSince sets *since to the time at which a condition became true, or to nil while it is false.
func trackSince(since **time.Duration, now time.Duration, holds bool) {
	switch {
	case !holds:
		*since = nil
	case *since == nil:
		*since = &now
	}
}

func hasLasted(since *time.Duration, now, long time.Duration) bool {
	return since != nil && now-*since >= long
}

// eligible reports whether an operation may start on a shard: the shard has an owner, is not busy
// and is not in its cooldown period.
func (b *Balancer) eligible(s Shard) bool {
	_, coolingDown := b.cooldown[s.ID]
	return !s.Busy && s.Owner != 0 && !coolingDown
}

// tooLargeToMove reports whether a shard exceeds Settings.MaxBytes and can be split now.
func (b *Balancer) tooLargeToMove(s Shard, o Observation) bool {
	if at, changed := b.cooldown[s.ID]; s.Busy || s.Owner == 0 || changed && o.Now-at < sizeSettlesAfter {
		return false
	}
	return o.Settings.SplitBySize && o.Settings.MaxBytes > 0 && s.TotalBytes > o.Settings.MaxBytes && s.Middle != nil
}

// Split decides which shards to split, starting with those that exceed their limit the most.
func (b *Balancer) Split(o Observation) []Decision {
	type candidate struct {
		Decision
		excess float64
	}
	var all []candidate
	for _, s := range o.Shards {
		since, hot := b.hot[s.ID]
		switch {
		case b.tooLargeToMove(s, o):
			all = append(all, candidate{Decision{Kind: Split, Shard: s.ID, Key: s.Middle,
				Why: fmt.Sprintf("its size with history is %s, above the limit of %s",
					size(s.TotalBytes), size(o.Settings.MaxBytes))}, float64(s.TotalBytes) / float64(o.Settings.MaxBytes)})
		case !b.eligible(s):
		case o.Settings.SplitBySize && s.Bytes > o.Settings.SplitBytes && s.Middle != nil:
			all = append(all, candidate{Decision{Kind: Split, Shard: s.ID, Key: s.Middle,
				Why: fmt.Sprintf("its size is %s, above the limit of %s",
					size(s.Bytes), size(o.Settings.SplitBytes))}, float64(s.Bytes) / float64(o.Settings.SplitBytes)})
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
	b.postponed = nil
	for _, c := range all {
		if len(b.splits) >= o.Settings.SplitsPerMin {
			b.postponed = append(b.postponed, c.Decision)
			continue
		}
		b.splits = append(b.splits, o.Now)
		decisions = append(decisions, c.Decision)
	}
	return decisions
}

// PostponedSplits returns the splits that Settings.SplitsPerMin has prevented in the last pass.
func (b *Balancer) PostponedSplits() []Decision { return b.postponed }

// size formats a number of bytes with its unit.
func size(bytes int64) string { return humanize.IBytes(uint64(max(bytes, 0))) }
