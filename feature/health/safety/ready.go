package safety

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// A member that is not ready checks again after readyPollFirst, backing off to readyPollMax.
	readyPollFirst = 25 * time.Millisecond
	readyPollMax   = 500 * time.Millisecond
	// logInterval is how often a member that is not ready logs what it is waiting for.
	logInterval = 30 * time.Second
	// lastResortAfter is how long members that are unready together get to become ready in the
	// normal way.
	lastResortAfter = 5 * time.Second
	// lastResortEvery is how often a member that has caught up once checks whether it must act as
	// the last resort.
	lastResortEvery = time.Second
)

var errLooking = errors.New("the member has just started and is checking whether its replicas are up to date")

var errPaused = errors.New("the member's disk is full, so its replicas are paused until it has space again")

var errHung = errors.New("the member's disk hangs, so its replicas store no writes until the disk responds")

// readiness tracks whether this member is ready, which means that a rolling restart may continue
// with the next member. Once it has caught up, a member stays ready even if its log lags later,
// because lag is no reason to send its clients to other members. SafeToStop reports such lag
// instead. Only a hung disk, or paused or missing replicas (see Safety.missing), make it unready
// again.
type readiness struct {
	// why is the result of the last check. It is nil once the member has caught up.
	why atomic.Pointer[error]
	// lastResort is set while this member reports itself as ready only because no other member is.
	// Otherwise a load balancer would have no member left to send clients to.
	lastResort atomic.Bool
}

// Ready returns nil if this member has its replicas and they have caught up. Otherwise its error
// says what is missing. It waits for no other member.
func (s *Safety) Ready() error {
	if s.ready.lastResort.Load() {
		return nil
	}
	return s.CaughtUp()
}

// CaughtUp is like Ready, but makes no exception if no other member is ready.
func (s *Safety) CaughtUp() error {
	if s.cfg.Hung() > 0 {
		return errHung
	}
	if slices.ContainsFunc(s.cfg.Placement.View().Map.Live(), func(d *kvdpb.Descriptor) bool { return s.cfg.Paused(d.Shard) }) {
		return errPaused
	}
	why := s.ready.why.Load()
	if err := s.missing(why != nil); err != nil || why == nil || errors.Is(*why, replication.ErrNoQuorum) {
		return err
	}
	return *why
}

// BecomeReady returns once this member has caught up, or ctx ends. All of the following must have
// been observed:
//
//   - Its replicas have caught up.
//   - No shard is missing a replica that this member could hold. A replacement member has therefore
//     received the lost member's data.
//   - The same is true for the tenants that have, or should have, a member on this host.
//
// Ready succeeds earlier in two cases, but only for as long as they last: if only groups without a
// quorum remain, and if this member is the last resort.
func (s *Safety) BecomeReady(ctx context.Context) {
	began, told, said := time.Now(), time.Now(), false
	delay := timeutil.NewBackoff(readyPollFirst, readyPollMax)
	for {
		last, lacks := s.ready.why.Load(), s.lacks(ctx)
		if ctx.Err() != nil {
			return
		}
		// A promotion's check may have found in the meantime that the member has caught up.
		if lacks == nil || last == nil || !s.ready.why.CompareAndSwap(last, &lacks) {
			break
		}
		s.ready.lastResort.Store(s.isLastResort(ctx, began))
		if s.Ready() != nil && (!said || time.Since(told) > logInterval) {
			s.cfg.Logger.Info("not ready yet: do not stop another member until /readyz reports that this member is ready",
				zap.Duration("for", time.Since(began).Round(time.Second)), zap.Error(lacks))
			said, told = true, time.Now()
		}
		if !delay.Wait(ctx) {
			return
		}
	}
	s.ready.why.Store(nil)
	s.ready.lastResort.Store(false)
	s.cfg.Logger.Info("this member's replicas have caught up", zap.Duration("took", time.Since(began)))
}

// WatchLastResort applies the last-resort rule after BecomeReady has returned, because all members
// can become unready again at the same time. It runs until ctx ends.
func (s *Safety) WatchLastResort(ctx context.Context) {
	unreadySince := time.Now()
	for range timeutil.EveryAfter(ctx, lastResortEvery) {
		if s.ready.why.Load() != nil { // BecomeReady is still applying the rule
			unreadySince = time.Now()
			continue
		}
		if s.CaughtUp() == nil {
			unreadySince = time.Now()
		}
		s.ready.lastResort.Store(s.isLastResort(ctx, unreadySince))
	}
	s.ready.lastResort.Store(false)
}

// isLastResort reports whether this member has been unready for lastResortAfter, a majority of the
// members has responded, none of them has caught up, and this member is the oldest among them whose
// disk does not hang.
func (s *Safety) isLastResort(ctx context.Context, unreadySince time.Time) bool {
	if time.Since(unreadySince) < timeutil.ScaleTimeout(lastResortAfter, s.cfg.Election) || s.cfg.Hung() > 0 {
		return false
	}
	v := s.cfg.Placement.View()
	me, all := v.Member(s.cfg.Member), votingMembers(v)
	if me == nil || me.Learner || len(v.Departing) > 0 && len(all) == 1 {
		return false
	}
	var responded atomic.Int64
	var better atomic.Bool
	var wg sync.WaitGroup
	for _, m := range all {
		wg.Go(func() {
			if a, err := s.query(ctx, m.Id, &kvdpb.ReachedRequest{}); err == nil {
				responded.Add(1)
				better.CompareAndSwap(false, a.ready || m.Replica < me.Replica && a.hung == 0)
			}
		})
	}
	wg.Wait()
	return !better.Load() && replication.IsQuorum(int(responded.Load()), len(all))
}

// InSync returns nil if a learner confirms that it has all the data that it needs as a voter.
func (s *Safety) InSync(ctx context.Context, learner uint64) error {
	a, err := s.query(ctx, learner, &kvdpb.ReachedRequest{CheckSync: true})
	if err == nil && a.notInSync != "" {
		err = errors.New(a.notInSync)
	}
	return err
}
