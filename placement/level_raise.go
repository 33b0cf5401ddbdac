package placement

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// The cluster compatibility level rises automatically. The sequencer's member takes three steps:
//
//  1. It asks every member which levels its build supports. If a member does not support the
//     next level, does not respond or was never started, or if the setting raise-level is off,
//     nothing changes and every member can still be downgraded.
//  2. It has every member record the level in its data directory. Builds that do not
//     support the level refuse to open that directory, so no member can be downgraded below the
//     level that it reported.
//  3. It proposes the level together with the list of members that it asked. The state
//     machine rejects the command if the membership has changed.
//
// A member that joins later learns the level before it writes anything, and is rejected if it does
// not support that level. So no member is ever below the cluster's level.
//
// An initial member that has never joined the cluster is treated like a member that joins later:
// it has served no client, and it learns and records the level when it starts. It holds the level
// back only for lateMemberTimeout, so that a cluster can be bootstrapped with a mix of releases.
//
// If these steps fail below version.Oldest, a quorum raises the level that far (barrier.go).

// raiseEvery is how often the sequencer's member checks whether the cluster compatibility level can
// rise. After a start, the interval begins at raiseFirst and grows to raiseEvery. The early checks
// are frequent because a new cluster serves clients only after its level has risen.
const raiseFirst, raiseEvery = 10 * time.Millisecond, time.Second

// lateMemberTimeout is how long a new sequencer waits for members that the rise does not need.
const lateMemberTimeout = 2 * time.Second

const raiseOff = "the setting raise-level is off"

// errNeverJoined is the MemberLevel.Err of an initial member that has never joined the cluster.
var errNeverJoined = errors.New("the member has never joined the cluster")

// raiser raises the cluster compatibility level once all members support a higher level. It also
// responds to requests for the levels that this member supports.
type raiser struct {
	*local
	updates *updater
	// servingSince is when the loop in run first found this member to be the sequencer. It is zero
	// while another member is the sequencer.
	servingSince time.Time
}

// MemberLevel is a member's report of its kvd version and compatibility levels.
type MemberLevel struct {
	Member *kvdpb.Member
	// Version is the member's kvd version. It is empty if the member did not respond.
	Version string
	// Newest is the highest compatibility level that the member supports. Recorded is the level
	// that is recorded in the member's data directory.
	Newest, Recorded version.Level
	// Err is set if the member did not respond.
	Err error
}

func (m MemberLevel) name() string { return cmp.Or(m.Member.Name, fmt.Sprintf("%x", m.Member.Id)) }

func (m MemberLevel) neverJoined() bool { return errors.Is(m.Err, errNeverJoined) }

// Levels describes the cluster's compatibility level and whether it can be raised.
type Levels struct {
	Level   version.Level
	Members []MemberLevel
	// Next is the compatibility level that the cluster can rise to. It equals Level if no rise is
	// possible.
	Next version.Level
	// HeldBack is the reason why the level cannot be raised. It is empty if nothing blocks a raise,
	// or if none is needed.
	HeldBack string
}

// Levels asks every member which compatibility levels it supports, and reports whether the
// cluster's level can be raised.
func (n *Node) Levels(ctx context.Context) Levels { return n.raiser.levels(ctx, n.View()) }

func (r *raiser) levels(ctx context.Context, v *clusterstate.View) Levels {
	l := Levels{Level: v.Level(), Members: r.queryLevels(ctx, v, &kvdpb.LevelRequest{})}
	l.Next, l.HeldBack = nextLevel(v, r.cfg.RaiseTo, l.Members)
	return l
}

// nextLevel returns the highest level, up to limit, that all members support. If a raise is
// blocked, it returns the current level and the reason.
func nextLevel(v *clusterstate.View, limit version.Level, members []MemberLevel) (next version.Level, heldBack string) {
	if limit <= v.Level() {
		return v.Level(), ""
	}
	if !clusterstate.RaisesLevel(v.Settings) {
		return v.Level(), raiseOff
	}
	next = limit
	for i := range members {
		m := &members[i]
		name := m.name()
		switch {
		case m.Member.Name == "":
			return v.Level(), fmt.Sprintf("member %s was never started", name)
		case m.neverJoined():
			continue
		case m.Err != nil:
			return v.Level(), fmt.Sprintf("member %s does not answer", name)
		case m.Newest <= v.Level():
			return v.Level(), fmt.Sprintf("member %s runs an older kvd", name)
		}
		next = min(next, m.Newest)
	}
	return next, ""
}

// queryLevels sends req to all members in parallel, and returns their reports.
func (r *raiser) queryLevels(ctx context.Context, v *clusterstate.View, req *kvdpb.LevelRequest) []MemberLevel {
	ctx, cancel := context.WithTimeout(ctx, 2*r.cfg.Election)
	defer cancel()
	ids := v.Everybody()
	answers := make([]MemberLevel, len(ids))
	var wg sync.WaitGroup
	for i, id := range ids {
		a := &answers[i]
		if a.Member = v.Peer(id); r.neverJoined(v, a.Member) {
			a.Err = errNeverJoined
			continue
		}
		wg.Go(func() {
			report, err := r.queryLevel(ctx, a.Member, req)
			a.Version, a.Err = report.GetVersion(), err
			a.Newest, a.Recorded = version.Level(report.GetNewest()), version.Level(report.GetStamped())
		})
	}
	wg.Wait()
	return answers
}

// neverJoined reports whether m is an initial member that is not connected and has never joined the
// cluster. Such a member has its name from the bootstrap entry, but has not published its client
// URLs. In a cluster whose members advertise no client URLs, every member counts as having joined,
// unless the cluster is new. Its members publish their URLs only after the first rise.
func (l *local) neverJoined(v *clusterstate.View, m *kvdpb.Member) bool {
	published := func(m *kvdpb.Member) bool { return len(m.ClientUrls) > 0 }
	return m.Name != "" && !published(m) && !l.alive(m.Id) && (v.Level() == version.Level0 || slices.ContainsFunc(v.Members, published))
}

// queryLevel asks one member which compatibility levels it supports.
func (r *raiser) queryLevel(ctx context.Context, m *kvdpb.Member, req *kvdpb.LevelRequest) (*kvdpb.LevelReport, error) {
	if m.Id == r.cfg.Member {
		return r.reportLevel(req)
	}
	conn, err := r.cfg.Conn(m.Id)
	if err != nil {
		return nil, err
	}
	return kvdpb.NewPlacementClient(conn).Level(ctx, req)
}

// reportLevel returns this member's version and compatibility levels. It first records the
// request's level and late members, if any, in the data directory.
func (r *raiser) reportLevel(req *kvdpb.LevelRequest) (*kvdpb.LevelReport, error) {
	if stamp := version.Level(req.GetStamp()); stamp > version.Level0 {
		switch {
		case stamp > version.Newest:
			return nil, status.Errorf(codes.InvalidArgument, "kvd: this member does not support level %d, only levels up to %d",
				stamp, version.Newest)
		case stamp > version.Oldest && !clusterstate.RaisesLevel(r.View().Settings):
			return nil, status.Error(codes.FailedPrecondition, "kvd: "+raiseOff)
		}
		if err := r.cfg.RecordLevel(stamp); err != nil {
			return nil, status.Errorf(codes.Internal, "kvd: mark the data directory: %v", err)
		}
	}
	if late := req.GetLate(); late != nil {
		if err := r.cfg.RecordLateMembers(late.Ids); err != nil {
			return nil, status.Errorf(codes.Internal, "kvd: record the members that miss the rise: %v", err)
		}
	}
	return &kvdpb.LevelReport{Version: version.Version, Newest: uint32(version.Newest), Stamped: uint32(r.cfg.RecordedLevel())}, nil
}

// run raises the cluster compatibility level as soon as that is possible, while this member is the
// sequencer.
func (r *raiser) run() {
	again := newRetryTimer(raiseFirst, raiseEvery)
	defer again.stop()
	held := ""
	// due reports whether the loop should stop waiting. The loop wakes to exit once the
	// compatibility level has reached its target. It also wakes to raise the level while this
	// member is the sequencer. If the setting raise-level is off, it makes only one attempt, in
	// order to log why the level cannot rise.
	due := func(v *clusterstate.View) bool {
		if !r.Serving() {
			held, r.servingSince = "", time.Time{}
		} else if r.servingSince.IsZero() {
			r.servingSince = time.Now()
		}
		return v.Level() >= r.cfg.RaiseTo || r.Serving() && (held != raiseOff || clusterstate.RaisesLevel(v.Settings))
	}
	for attempt := 1; r.await(r.ctx, due) == nil && r.View().Level() < r.cfg.RaiseTo; attempt++ {
		why, err := r.raise(r.ctx)
		select {
		case <-r.ctx.Done():
			return
		case <-again.after():
		}
		if timeutil.BackoffDelay(raiseFirst, raiseEvery, attempt) < raiseEvery && why != raiseOff {
			continue // do not log the first failures, because members may still be starting
		}
		if err != nil {
			r.log.Info("placement: failed to raise the cluster's level; retrying", zap.Error(err))
		}
		if why != held && why != "" {
			r.log.Info("placement: the cluster's level cannot be raised",
				zap.Uint32("cluster-level", uint32(r.View().Level())), zap.String("reason", why))
		}
		held = why
	}
}

// raise makes one attempt to raise the cluster's level. If the raise is blocked, it returns the
// reason.
func (r *raiser) raise(ctx context.Context) (heldBack string, err error) {
	v := r.View()
	l := r.levels(ctx, v)
	belowOldest := l.Level < version.Oldest
	if l.Next <= l.Level && !belowOldest {
		return l.HeldBack, nil
	}
	silent := slices.IndexFunc(l.Members, func(m MemberLevel) bool { return m.Err != nil })
	if silent >= 0 && time.Since(r.servingSince) < lateMemberTimeout {
		return fmt.Sprintf("member %s may still be starting", l.Members[silent].name()), nil
	}
	if l.Next > version.Oldest {
		if err := r.raiseWithAll(ctx, v, l); err == nil || !belowOldest {
			return "", err
		}
	}
	return "", r.raiseToOldest(ctx, v)
}

// raiseWithAll raises the level to l.Next, after all members have recorded it.
func (r *raiser) raiseWithAll(ctx context.Context, v *clusterstate.View, l Levels) error {
	for i, m := range r.queryLevels(ctx, v, &kvdpb.LevelRequest{Stamp: uint32(l.Next)}) {
		// Skip only a member that was absent in both steps, and has not connected since.
		if m.Err != nil && !(l.Members[i].neverJoined() && m.neverJoined() && r.neverJoined(r.View(), m.Member)) {
			return fmt.Errorf("have member %s mark its data directory with level %d: %w", m.Member.Name, l.Next, m.Err)
		}
	}
	return r.proposeRise(ctx, v, l.Next)
}

// proposeRise proposes a level for the members of v.
func (r *raiser) proposeRise(ctx context.Context, v *clusterstate.View, level version.Level) error {
	if !r.owns(v.Ownership) {
		return errDeposed
	}
	rise := &kvdpb.RaiseLevel{Level: uint32(level), Members: v.Everybody(), Incarnation: newIncarnation(level)}
	res, _, err := r.updates.proposeAs(ctx, v.Ownership.Epoch, clusterstate.Command(rise))
	if err == nil && res.GetRejection() != kvdpb.PlacementResult_NONE {
		err = &RejectedError{res.GetRejection(), res.GetReason()}
	}
	if err != nil {
		return fmt.Errorf("raise the cluster's level to %d: %w", level, err)
	}
	r.log.Info("placement: the cluster's level has risen", zap.Uint32("cluster-level", uint32(level)))
	return nil
}
