package fair

import (
	"container/list"
	"context"
	"errors"
	"sync"
	"time"
)

const (
	// queueTimeout is the longest time that a request waits in the queue.
	queueTimeout = 5 * time.Second
	// A token bucket lets a mostly idle tenant exceed the width briefly. It holds burst requests,
	// and gains one every burstEvery.
	burst      = 128
	burstEvery = 25 * time.Millisecond
)

// ErrBusy is returned for a request that has timed out in the queue.
var ErrBusy = errors.New("this member is busy, and the tenant has exceeded its fair share of concurrent requests")

// Line is the request queue of one tenant on one host.
type Line struct {
	host *Host

	mu struct {
		sync.Mutex
		// young counts the running requests that began in step, and old those from the step before.
		// Older requests no longer count toward the width.
		step, young, old int64
		// burstFullAt is when the token bucket for bursts will be full again.
		burstFullAt time.Time
		// waiting holds a chan int64 for each queued request, which receives the step in which the
		// request is admitted.
		waiting list.List
	}
}

// Line returns a new queue for a tenant.
func (h *Host) Line() *Line { return &Line{host: h} }

// Enter waits until a request may run. The caller must call leave when the request has finished.
func (l *Line) Enter(ctx context.Context) (leave func(), err error) {
	l.mu.Lock()
	l.admitLocked()
	l.host.recordDemand(l.countLocked() + 1)
	if l.hasRoomLocked() || (l.mu.waiting.Len() == 0 && l.burstsLocked(time.Now())) {
		began := l.beginLocked()
		l.mu.Unlock()
		return func() { l.leave(began) }, nil
	}
	turn := make(chan int64, 1)
	place := l.mu.waiting.PushBack(turn)
	l.host.queues.Store(l, nil)
	l.admitLocked() // a step may have ended just before the queue was registered
	l.mu.Unlock()

	late := time.NewTimer(queueTimeout)
	defer late.Stop()
	select {
	case began := <-turn:
		return func() { l.leave(began) }, nil
	case <-ctx.Done():
		err = ctx.Err()
	case <-late.C:
		err = ErrBusy
	}
	l.mu.Lock()
	l.mu.waiting.Remove(place)
	l.mu.Unlock()
	select {
	case began := <-turn:
		l.leave(began)
	default:
	}
	return nil, err
}

// countLocked returns the number of running and queued requests.
func (l *Line) countLocked() int64 { return l.mu.young + l.mu.old + int64(l.mu.waiting.Len()) }

func (l *Line) hasRoomLocked() bool {
	width := l.host.width.Load()
	return width == 0 || l.mu.young+l.mu.old < width
}

func (l *Line) burstsLocked(now time.Time) bool {
	owed := max(l.mu.burstFullAt.Sub(now), 0) + burstEvery
	if owed > burst*burstEvery {
		return false
	}
	l.mu.burstFullAt = now.Add(owed)
	return true
}

func (l *Line) beginLocked() (step int64) {
	l.mu.young++
	return l.mu.step
}

func (l *Line) leave(began int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch began {
	case l.mu.step:
		l.mu.young--
	case l.mu.step - 1:
		l.mu.old--
	}
	l.admitLocked()
}

// admit admits queued requests. The host calls it after each step until the queue is empty.
func (l *Line) admit() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.admitLocked(); l.mu.waiting.Len() == 0 {
		l.host.queues.Delete(l)
	}
	l.host.recordDemand(l.countLocked())
}

// admitLocked advances the counts to the current step, and admits queued requests in order while
// the width allows.
func (l *Line) admitLocked() {
	switch now := l.host.steps.Load(); now - l.mu.step {
	case 0:
	case 1:
		l.mu.step, l.mu.young, l.mu.old = now, 0, l.mu.young
	default:
		l.mu.step, l.mu.young, l.mu.old = now, 0, 0
	}
	for l.mu.waiting.Len() > 0 && l.hasRoomLocked() {
		l.mu.waiting.Remove(l.mu.waiting.Front()).(chan int64) <- l.beginLocked()
	}
}
