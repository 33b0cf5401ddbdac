package placement

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// This file has the placement group's part of the startup barrier (see package version).

// takeoverAfter is how long a member leaves the rise to a sequencer of the previous release.
const takeoverAfter = 2*lateMemberTimeout + raiseEvery

// AwaitOldest waits until this member has applied a level of at least version.Oldest.
func (l *local) AwaitOldest(ctx context.Context) error {
	return l.await(ctx, func(v *clusterstate.View) bool { return v.Level() >= version.Oldest })
}

// raiseToOldest raises the level to version.Oldest. The members that respond record the level
// first, and the others when they apply the rise.
func (r *raiser) raiseToOldest(ctx context.Context, v *clusterstate.View) error {
	if err := r.cfg.RecordLevel(version.Oldest); err != nil {
		return fmt.Errorf("mark the data directory with level %d: %w", version.Oldest, err)
	}
	incarnation := newIncarnation(version.Oldest)
	missing := func(m MemberLevel) bool { return m.Err != nil && !m.neverJoined() }
	if slices.ContainsFunc(r.queryLevels(ctx, v, version.Oldest), missing) && v.Level() < version.Level7 {
		incarnation = version.MarkIncarnation(incarnation)
	}
	return r.proposeRise(ctx, v, version.Oldest, incarnation)
}

// newIncarnation returns a random, unmarked incarnation ID for a cluster at the given level, or 0
// if that level has no such IDs.
func newIncarnation(level version.Level) uint64 {
	if level < version.Level7 {
		return 0
	}
	for {
		if id := 1 + rand.Uint64N(math.MaxUint64); !version.IncarnationMarked(id) {
			return id
		}
	}
}

// runTakeover starts an election while a sequencer of the previous release keeps the cluster below
// version.Oldest. That release waits for all members and for the setting raise-level, and accepts
// no request to raise the level. Meanwhile, its shards would lack this member's replicas.
func (r *raiser) runTakeover() {
	for r.View().Level() < version.Oldest && timeutil.Sleep(r.ctx, takeoverAfter) {
		if r.mustTakeOver() {
			r.log.Info("placement: taking over from a leader of the previous release, to raise the cluster's level",
				zap.Error(r.cfg.Raft.Campaign()))
		}
	}
}

// mustTakeOver reports whether the sequencer runs the previous release, and this member can win an
// election. An election that it loses would only interrupt the cluster.
func (r *raiser) mustTakeOver() bool {
	ctx, cancel := context.WithTimeout(r.ctx, 2*r.cfg.Election)
	defer cancel()
	if r.View().Level() >= version.Oldest || r.Barrier(ctx) != nil {
		return false
	}
	v := r.View()
	voters, sequencer := r.voters(v), v.Peer(v.Ownership.Member)
	connected := slices.DeleteFunc(slices.Clone(voters), func(m *kvdpb.Member) bool { return !r.alive(m.Id) })
	votes := slices.Contains(connected, v.Member(r.cfg.Member))
	if v.Level() >= version.Oldest || sequencer == nil || !votes || !replication.IsQuorum(len(connected), len(voters)) {
		return false
	}
	report, err := r.queryLevel(ctx, sequencer, &kvdpb.LevelRequest{})
	return err == nil && version.Level(report.Newest) < version.Newest
}
