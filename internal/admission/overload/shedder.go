package overload

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/base/monotime"
)

const (
	// sampleInterval is the shortest duration of a sample. Estimates use the last few samples.
	sampleInterval = 100 * time.Millisecond
	samples        = 4
	// minBacklog is the number of running writes up to which there is no backlog. Fewer would make
	// batches too small.
	minBacklog = 64
	// shedFor is how long calls may be rejected after writes have missed their deadlines. An overload
	// that lasts longer is detected again.
	shedFor = 30 * time.Second
	// During an overload, the backlog may take one deadlineShare-th of a call's deadline. The rest is
	// a margin, because some writes take much longer than the average.
	deadlineShare = 4
)

// Shedder measures the backlog of a member's writes. A nil Shedder rejects nothing.
type Shedder struct {
	timeout time.Duration
	log     *zap.Logger

	running atomic.Int64
	// succeeded, latency and late belong to the current sample, which began at sampledAt. latency is
	// the total of the successful writes.
	succeeded, latency, late, sampledAt atomic.Int64
	// perWrite is the time between two successes, and standing the lowest mean latency of a sample.
	perWrite, standing atomic.Int64
	shedUntil          atomic.Int64

	mu     sync.Mutex
	recent [samples]sample
}

type sample struct{ succeeded, mean, duration int64 }

// New returns a Shedder. timeout is the server's limit for a request.
func New(timeout time.Duration, log *zap.Logger) *Shedder {
	s := &Shedder{timeout: timeout, log: log}
	s.sampledAt.Store(monotime.Now())
	return s
}

// Rejects reports whether to reject a call that needs the given number of consecutive writes.
func (s *Shedder) Rejects(ctx context.Context, writes int) bool {
	return s != nil && monotime.Now() < s.shedUntil.Load() &&
		time.Duration(deadlineShare*writes)*s.backlog() > max(s.timeLeft(ctx), 0)
}

// backlog estimates how long a new write will take.
func (s *Shedder) backlog() time.Duration {
	running := s.running.Load()
	if running <= minBacklog {
		return 0
	}
	// Writes that finish now arrived behind a shorter backlog, so their latency is only a rough bound.
	return time.Duration(min(running*s.perWrite.Load(), 3*s.standing.Load()))
}

func (s *Shedder) timeLeft(ctx context.Context) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return min(time.Until(deadline), s.timeout)
	}
	return s.timeout
}

// Write is a running write. End does nothing for the zero value.
type Write struct {
	s     *Shedder
	began int64
}

// Begin counts a write until its End is called.
func (s *Shedder) Begin(ctx context.Context) Write {
	if s == nil {
		return Write{}
	}
	s.running.Add(1)
	if backlog := s.backlog(); backlog > sampleInterval && backlog > s.timeLeft(ctx) {
		s.late.Add(1)
	}
	return Write{s, monotime.Now()}
}

// End records the write's result.
func (w Write) End(ctx context.Context, err error) {
	s := w.s
	if s == nil {
		return
	}
	now := monotime.Now()
	switch {
	case err == nil:
		s.succeeded.Add(1)
		s.latency.Add(now - w.began)
	// A client's deadline may arrive as a cancellation.
	case (ctx.Err() != nil || errors.Is(err, rpctypes.ErrGRPCTimeout)) && s.backlog() > sampleInterval:
		s.late.Add(1)
	}
	s.running.Add(-1)
	if at := s.sampledAt.Load(); now-at >= int64(sampleInterval) && s.sampledAt.CompareAndSwap(at, now) {
		s.endSample(now, now-at)
	}
}

func (s *Shedder) endSample(now, duration int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	succeeded, latency, late := s.succeeded.Swap(0), s.latency.Swap(0), s.late.Swap(0)
	if 10*late > max(succeeded, minBacklog) && s.shedUntil.Swap(now+int64(shedFor)) < now {
		s.log.Warn("the cluster is overloaded and writes miss their deadlines, so this member rejects the excess",
			zap.Int64("running-writes", s.running.Load()), zap.Duration("backlog", s.backlog()))
	}
	if succeeded == 0 {
		return
	}
	// A sample may include idle time, but none before its writes began.
	mean := latency / succeeded
	copy(s.recent[1:], s.recent[:])
	s.recent[0] = sample{succeeded, mean, min(duration, int64(sampleInterval)+mean)}
	var total sample
	for _, r := range s.recent {
		total.succeeded, total.duration = total.succeeded+r.succeeded, total.duration+r.duration
	}
	s.perWrite.Store(total.duration / total.succeeded)
	s.standing.Store(slices.MinFunc(s.recent[:], func(a, b sample) int { return cmp.Compare(a.mean, b.mean) }).mean)
}
