package safety

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/backoff"
	"github.com/kvd-io/kvd/internal/pause"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
)

const (
	// A member that is not ready checks again after readyPollFirst, backing off to readyPollMax.
	readyPollFirst = 25 * time.Millisecond
	readyPollMax   = 500 * time.Millisecond
	// logInterval is how often a member that is not ready logs what it is waiting for.
	logInterval = 30 * time.Second
)

var errLooking = errors.New("the member has just started and is checking whether its replicas are up to date")

// readiness tracks whether this member is ready, which means that a rolling restart may continue
// with the next member. Once ready, a member stays ready even if it lags later, because lag is no
// reason to send its clients to other members. SafeToStop reports such lag instead.
type readiness struct {
	// why is nil once the member is ready.
	why atomic.Pointer[error]
	// asLearner is set if the member was a learner at its last readiness check. A learner gets no
	// shard replicas, so the check must be repeated after its promotion.
	asLearner atomic.Bool
}

func (r *readiness) because(err error) { r.why.Store(&err) }

// Ready returns nil once this member's replicas have caught up. Until then, its error says what is
// missing. It is cheap.
func (s *Safety) Ready() error {
	if why := s.ready.why.Load(); why != nil {
		return *why
	}
	if s.ready.asLearner.Load() && !s.learner() {
		return errLooking
	}
	return nil
}

func (s *Safety) learner() bool { return s.cfg.Placement.View().Member(s.cfg.Member).GetLearner() }

// RecheckWhenPromoted is called after BecomeReady. If the member became ready as a learner, it
// waits for the promotion, and then for the replicas that the member gets as a voter.
func (s *Safety) RecheckWhenPromoted(ctx context.Context) {
	for s.ready.asLearner.Load() && pause.For(ctx, readyPollMax) {
		if !s.learner() {
			s.ready.because(errLooking)
			s.BecomeReady(ctx)
		}
	}
}

// BecomeReady returns once this member is ready, or ctx ends. The member is ready when all of the
// following hold:
//
//   - Its replicas have caught up, including those that are being added.
//   - No shard is missing a replica that this member could hold. A replacement member has therefore
//     received the lost member's data.
//   - The same is true for the tenants that have, or should have, a member on this host.
//
// Shards without a quorum are ignored, because they cannot replicate to this member. The member
// also counts as ready if no other member is ready, because no other member could then serve
// clients better.
func (s *Safety) BecomeReady(ctx context.Context) {
	began, told, said := time.Now(), time.Now(), false
	delay := backoff.New(readyPollFirst, readyPollMax)
	for {
		s.ready.asLearner.Store(s.learner())
		lacks := s.lacks(ctx)
		if lacks == nil || !s.othersReady(ctx) {
			break
		}
		if ctx.Err() != nil {
			return
		}
		s.ready.because(lacks)
		if !said || time.Since(told) > logInterval {
			s.cfg.Logger.Info("not ready yet: do not stop another member until /readyz reports that this member is ready",
				zap.Duration("for", time.Since(began).Round(time.Second)), zap.Error(lacks))
			said, told = true, time.Now()
		}
		if !delay.Wait(ctx) {
			return
		}
	}
	s.ready.why.Store(nil)
	s.cfg.Logger.Info("this member's replicas have caught up", zap.Duration("took", time.Since(began)))
}

// missingReplicas lists the shards that keep a member from being ready.
type missingReplicas struct {
	// Each field lists shard IDs. behind: the local replica lags. missing: this member has yet to
	// get a replica. headless: the shard has no owner to compare with. unsound: the local replica
	// is damaged or has not started.
	behind, missing, headless, unsound []uint64
}

// lacks returns why this member's replicas are not ready, or nil if they are.
func (s *Safety) lacks(ctx context.Context) error {
	infos, _, err := s.cfg.Shards(ctx)
	if err != nil {
		return errLooking
	}
	v := s.cfg.Placement.View()
	me := v.Member(s.cfg.Member)
	wanted, repairs := awaitedReplicas(v), clusterstate.OrDefault(v.Settings.Repair, true)
	l := &missingReplicas{}
	reached, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	for _, i := range infos {
		d := i.Descriptor
		mine := d.ReplicaOn(s.cfg.Member)
		switch {
		case mine == nil || mine.Leaving:
			if repairs && mine == nil && me != nil && !me.Learner && voters(d) < wanted {
				l.missing = append(l.missing, d.Shard)
			}
		case mine.Joining:
			l.missing = append(l.missing, d.Shard)
		case !owned(i.Status):
			if s.elects(i) {
				l.headless = append(l.headless, d.Shard)
			}
		default:
			switch s.reaches(reached, d.Shard, i.Status.AppliedIndex) {
			case Behind:
				l.behind = append(l.behind, d.Shard)
			case Absent:
				l.unsound = append(l.unsound, d.Shard)
			}
		}
	}
	if err := l.err(); err != nil || s.cfg.Tenants == nil {
		return err
	}
	return s.cfg.Tenants.Lacks()
}

// awaitedReplicas returns how many replicas each shard must have before this member is ready. That
// is normally the cluster's replica count.
//
// If the "replicas" setting is not set, the default count may be above three. However, a sequencer
// of an earlier release never adds a fourth replica, so this member could wait forever. With the
// default count, the result therefore exceeds three only while some shard's replicas are being
// changed.
func awaitedReplicas(v *clusterstate.View) int {
	if v.Settings.Replicas != nil {
		return Wanted(v)
	}
	for _, d := range v.Map.Live() {
		if d.Changing() != nil {
			return Wanted(v)
		}
	}
	return min(Wanted(v), clusterstate.DefaultReplicas)
}

func voters(d *kvdpb.Descriptor) (n int) {
	for _, r := range d.Replicas {
		if !r.Joining && !r.Leaving {
			n++
		}
	}
	return n
}

// elects reports whether a shard has enough running voters to elect an owner.
func (s *Safety) elects(i router.ShardInfo) bool {
	voters, up := 0, 0
	for _, r := range i.Descriptor.Replicas {
		if r.Joining {
			continue
		}
		voters++
		if s.cfg.Alive(r.Member) {
			up++
		}
	}
	return up > voters/2
}

func (l *missingReplicas) err() error {
	var texts []string
	say := func(shards []uint64, one, many string) {
		switch n := len(shards); {
		case n == 1:
			texts = append(texts, fmt.Sprintf("the replica of shard %d %s", shards[0], one))
		case n > 1:
			texts = append(texts, fmt.Sprintf("the replicas of %d shards (%s) %s", n, list(shards), many))
		}
	}
	say(l.behind, "has not caught up", "have not caught up")
	say(l.missing, "has not been copied to a member yet", "have not been copied to a member yet")
	say(l.unsound, "is damaged or has not started", "are damaged or have not started")
	say(l.headless, "is waiting for an owner", "are waiting for an owner")
	if len(texts) == 0 {
		return nil
	}
	return errors.New(strings.Join(texts, "; "))
}

// list formats up to five shard IDs.
func list(shards []uint64) string {
	const most = 5
	texts := make([]string, 0, most+1)
	for i, id := range shards {
		if i == most {
			texts = append(texts, "…")
			break
		}
		texts = append(texts, fmt.Sprint(id))
	}
	return strings.Join(texts, ", ")
}

// othersReady reports whether another member is running and ready.
func (s *Safety) othersReady(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	var found atomic.Bool
	var wg sync.WaitGroup
	for _, m := range s.cfg.Placement.View().Members {
		if m.Id == s.cfg.Member || m.Learner {
			continue
		}
		wg.Go(func() {
			if a, err := s.ask(ctx, m.Id, &kvdpb.ReachedRequest{}); err == nil && a.ready {
				found.Store(true)
				cancel()
			}
		})
	}
	wg.Wait()
	return found.Load()
}
