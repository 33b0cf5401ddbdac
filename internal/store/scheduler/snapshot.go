package scheduler

import (
	"time"

	"github.com/kvd-io/kvd/internal/store/replication"
	"github.com/kvd-io/kvd/placement/balance"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduling"
)

// Snapshot is the cluster as one member sees it at one time.
type Snapshot struct {
	View *clusterstate.View
	// Down holds how long each disconnected member has been disconnected. It includes the members
	// that are being removed.
	Down map[uint64]time.Duration
	// MayReturn, which may be nil, reports whether a removed member that is down may come back with
	// its data.
	MayReturn func(member uint64) bool
	// Space returns a measurement of disk space, which may be a minute old unless fresh is true.
	// It is a function because most decisions need no measurement. If it is nil, everything fits.
	Space func(fresh bool) *replication.Space
	// Load is nil unless the members have reported their load since the last call of Decide.
	Load *Load
	// Asked is true if an operator has asked for the decision, which then skips settleFor.
	Asked bool
}

// Load holds the members' utilization, and the shards' sizes and request rates.
type Load struct {
	// Observation needs no time and no rules for moves, because Decide adds them.
	Observation balance.Observation
	// View is the cluster state from before the measurement. The rules leave alone the shards that
	// have changed since.
	View *clusterstate.View
	// MergeLimit is the size of the largest shard that a merge can absorb. 0 means no limit.
	MergeLimit int64
}

func (s *Snapshot) alive(member uint64) bool {
	_, down := s.Down[member]
	return !down
}

func (s *Snapshot) downFor(member uint64, long time.Duration) bool {
	since, down := s.Down[member]
	return down && since >= long
}

// lost reports whether the copies to a member should be canceled.
func (s *Snapshot) lost(member uint64) bool { return s.downFor(member, replication.LostAfter) }

// Gone reports whether a member's replicas should be rebuilt elsewhere.
func (s *Snapshot) Gone(member uint64) bool {
	return s.downFor(member, clusterstate.RepairAfter(s.View.Settings))
}

// Plan returns the planner that assigns shard replicas to members. It ignores disk space.
func (s *Snapshot) Plan() *scheduling.Plan {
	p := scheduling.NewPlan(s.View, s.alive, s.Gone)
	p.MayReturn = s.MayReturn
	return p
}
