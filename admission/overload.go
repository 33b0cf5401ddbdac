package admission

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
)

// Load shedding keeps writes succeeding when clients send more than the cluster can commit.
//
// Without it, the backlog grows until every write misses its deadline, and the cluster works only
// for clients that have given up. A queue does not help, because thousands of waiting calls use up
// a member's CPU. So a [Shedder] rejects the excess before any work is done for it.
//
// Invariants:
//
//  1. Nothing is rejected until a tenth of the writes time out. So clients that all get their
//     responses in time are never rejected, however many they are. The price is that few writes
//     succeed during the first two or three deadlines of an overload.
//  2. Timeouts count only if the last successful writes were slow too, and none was prompt for a
//     second. So an outage is no overload, nor is one congested key or shard next to healthy ones.
//  3. Writes that most recent successes have overtaken are not part of the backlog.
//
// A Shedder has no goroutine. Calls that arrive or finish drive all changes.

const (
	// sampleInterval is the shortest duration of a sample. Writes that take longer count as slow.
	sampleInterval = 100 * time.Millisecond
	// A write is prompt if it takes at most one deadlineShare-th of its deadline.
	deadlineShare = 8
	// There is no overload for promptFor after a prompt write.
	promptFor = time.Second
	// Nothing is rejected once the backlog has been short for backlogFor. After the same time
	// without a rejection, the backlog may grow to half of a deadline.
	backlogFor = time.Second
	// shortInterval is the time between calls of ShedderConfig.Short, which reads several files.
	shortInterval = time.Second
	// minTimeouts is the number of timeouts in one sample below which they may be a coincidence.
	minTimeouts = 8
	// An overload ends when nothing has been rejected for calmTime. It also ends after maxOverload,
	// because the cluster may by then be able to serve all clients, although slowly.
	calmTime    = 10 * time.Second
	maxOverload = 5 * time.Minute
)

// ShedderConfig configures a [Shedder].
type ShedderConfig struct {
	// MinBacklog is the lowest limit on the backlog. It keeps batches large, and keeps the member
	// with the lowest latency from taking all of the cluster's capacity.
	MinBacklog int64
	// Timeout is the server's limit for a request.
	Timeout time.Duration
	// Short reports whether the member is short of CPU, disk or memory.
	Short  func() bool
	Logger *zap.Logger
}

// Shedder measures the backlog of a member's writes. A nil Shedder rejects nothing.
type Shedder struct {
	cfg ShedderConfig
	// overloaded changes only under mu.
	overloaded atomic.Bool

	mu sync.Mutex
	// begun numbers the writes, and served is a moving average of the numbers of successful ones.
	// Older writes are not ahead of a new one, even if they are still running.
	begun, served int64
	// accepted counts the calls that were not rejected during an overload, but have not begun yet.
	running, accepted int64
	sample            sample
	// rate is a moving average of the successful writes per second.
	rate float64
	// slowing counts the consecutive samples whose successful writes were slow.
	slowing int
	// lastPrompt is when a write last succeeded within one deadlineShare-th of its deadline, and
	// lastDelayed is when one took longer.
	lastPrompt, lastDelayed time.Time
	// overloadBegan is the start of the last overload.
	overloadBegan, lastRejected time.Time
	// lastBacklog is when a call last found the backlog at half of its limit or more.
	lastBacklog time.Time
	// short is the last result of ShedderConfig.Short, which is called only during an overload.
	short   bool
	shortAt time.Time
}

// sample describes the writes that have ended since a point in time.
type sample struct {
	began               time.Time
	succeeded, timedOut int64
	// latency is the total of the successful writes.
	latency time.Duration
}

// NewShedder returns a Shedder.
func NewShedder(cfg ShedderConfig) *Shedder {
	return &Shedder{cfg: cfg, sample: sample{began: time.Now()}}
}

// Rejects reports whether to reject a call. A call that is useless without further writes is
// rejected at half the backlog, so that those find room.
func (s *Shedder) Rejects(ctx context.Context, needsMore bool) bool {
	if s == nil || !s.overloaded.Load() {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	now, left := time.Now(), s.cfg.Timeout
	if now.Sub(s.lastRejected) > calmTime || now.Sub(s.overloadBegan) > maxOverload {
		s.overloaded.Store(false)
		return false
	}
	if deadline, ok := ctx.Deadline(); ok {
		left = min(left, deadline.Sub(now))
	}
	s.endSampleIfDue(now)
	limit := s.limit(left / deadlineShare)
	if now.Sub(s.lastRejected) > backlogFor {
		// The load has dropped. A pause must not cause rejections while deadlines are safe.
		limit = s.cfg.MinBacklog + int64(s.rate*left.Seconds()/2)
	}
	if needsMore {
		limit /= 2
	}
	// Accepted calls may never write. They must not keep the overload going without a real backlog.
	if s.backlog() >= limit/2 {
		s.lastBacklog = now
	}
	if s.backlog()+s.accepted >= limit && now.Sub(s.lastBacklog) < backlogFor {
		s.lastRejected = now
		return true
	}
	s.accepted++
	return false
}

// limit returns the backlog at which calls are rejected. A member that waits for the network needs
// many writes in flight. A member that is short of resources only pays for their goroutines.
func (s *Shedder) limit(wait time.Duration) int64 {
	if s.short {
		return max(s.cfg.MinBacklog, int64(s.rate*min(wait, sampleInterval).Seconds()))
	}
	return s.cfg.MinBacklog + int64(s.rate*wait.Seconds())
}

// backlog estimates the number of writes that will finish before a new one.
func (s *Shedder) backlog() int64 { return min(s.running, s.begun-s.served) }

// ShedderWrite is a running write. End does nothing for the zero value.
type ShedderWrite struct {
	s      *Shedder
	number int64
	began  time.Time
}

// Begin counts a write until its End is called.
func (s *Shedder) Begin() ShedderWrite {
	if s == nil {
		return ShedderWrite{}
	}
	now := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.begun, s.running, s.accepted = s.begun+1, s.running+1, max(s.accepted-1, 0)
	return ShedderWrite{s, s.begun, now}
}

// End records the write's result.
func (w ShedderWrite) End(ctx context.Context, err error) {
	s := w.s
	if s == nil {
		return
	}
	took, allowed := time.Since(w.began), s.cfg.Timeout
	now := w.began.Add(took)
	if took > sampleInterval {
		if deadline, ok := ctx.Deadline(); ok {
			allowed = min(allowed, deadline.Sub(w.began))
		}
	}
	// A client's deadline may arrive as a cancellation.
	timedOut := err != nil && (ctx.Err() != nil || errors.Is(err, rpctypes.ErrGRPCTimeout))
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running--
	if err == nil {
		s.served += (w.number - s.served) / 8
		if took <= allowed/deadlineShare {
			s.lastPrompt = now
		} else {
			s.lastDelayed = now
		}
		s.sample.succeeded++
		s.sample.latency += took
	} else if timedOut {
		s.sample.timedOut++
	}
	s.endSampleIfDue(now)
}

func (s *Shedder) endSampleIfDue(now time.Time) {
	last, duration := s.sample, now.Sub(s.sample.began)
	if duration < sampleInterval {
		return
	}
	// Some accepted calls never write, for example because they are invalid.
	s.sample, s.accepted = sample{began: now}, s.accepted/2
	weight := duration.Seconds() / (duration + 4*sampleInterval).Seconds()
	s.rate += weight * (float64(last.succeeded)/duration.Seconds() - s.rate)
	if last.succeeded > 0 {
		latency := last.latency / time.Duration(last.succeeded)
		s.slowing++
		if latency <= sampleInterval {
			s.slowing = 0
		}
	}
	allSlow := s.slowing >= 2 && s.lastDelayed.After(s.lastPrompt) && now.Sub(s.lastPrompt) >= promptFor
	if !s.overloaded.Load() && allSlow && s.backlog() > s.cfg.MinBacklog && last.timedOut >= max(last.succeeded/10, minTimeouts) {
		s.overloadBegan, s.lastRejected = now, now
		s.overloaded.Store(true)
		s.cfg.Logger.Warn("the cluster is overloaded and writes miss their deadlines, so this member rejects the excess",
			zap.Int64("running-writes", s.running))
	}
	if s.overloaded.Load() && now.Sub(s.shortAt) >= shortInterval {
		s.short, s.shortAt = s.cfg.Short(), now
	}
}
