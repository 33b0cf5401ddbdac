package placement

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"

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

// maxTakeoverDelay limits the delay between takeovers. The delay doubles after each attempt,
// because every election interrupts the cluster.
const maxTakeoverDelay = 5 * time.Minute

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
	members := r.queryLevels(ctx, v, &kvdpb.LevelRequest{Stamp: uint32(version.Oldest)})
	if v.Level() < version.Level7 {
		if err := r.announceLateMembers(ctx, v, members); err != nil {
			return err
		}
	}
	return r.proposeRise(ctx, v, version.Oldest)
}

// announceLateMembers stores the list of the members that have not recorded the level, on this
// member and on all that respond. An empty list replaces that of an earlier attempt too.
func (r *raiser) announceLateMembers(ctx context.Context, v *clusterstate.View, members []MemberLevel) error {
	late := &kvdpb.LateMembers{}
	for _, m := range members {
		if m.Err != nil && !m.neverJoined() {
			late.Ids = append(late.Ids, m.Member.Id)
		}
	}
	if err := r.cfg.RecordLateMembers(late.Ids); err != nil {
		return fmt.Errorf("record the members that miss the rise: %w", err)
	}
	r.queryLevels(ctx, v, &kvdpb.LevelRequest{Late: late})
	return nil
}

// newIncarnation returns a random incarnation ID for a cluster at the given level, or 0 if that
// level has no such IDs.
func newIncarnation(level version.Level) uint64 {
	if level < version.Level7 {
		return 0
	}
	return 1 + rand.Uint64N(math.MaxUint64)
}

// runTakeover starts an election while a sequencer of the previous release keeps the cluster below
// version.Oldest. That release waits for all members and for the setting raise-level, and accepts
// no request to raise the level. Meanwhile, its shards would lack this member's replicas.
func (r *raiser) runTakeover() {
	backoff := timeutil.NewBackoff(takeoverAfter, maxTakeoverDelay)
	for delay := backoff.Next(); r.View().Level() < version.Oldest && timeutil.Sleep(r.ctx, delay); {
		if !r.mustTakeOver() {
			continue
		}
		// A sequencer that cannot record the level would block all members, so record it first.
		err := r.cfg.RecordLevel(version.Oldest)
		if err == nil {
			err = r.cfg.Raft.Campaign()
		}
		r.log.Info("placement: taking over from a leader of the previous release, to raise the cluster's level", zap.Error(err))
		delay = backoff.Next()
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
