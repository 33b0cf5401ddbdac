package logging

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap/zapcore"
)

const (
	// maxBytes is the capacity of a queue for ordinary log lines. Audit lines have a separate
	// capacity of the same size.
	maxBytes = 2 << 20
	// waitBudget is how long log calls may wait for an output per budgetPeriod.
	waitBudget   = 50 * time.Millisecond
	budgetPeriod = time.Second
	// Syncing a queue waits up to syncTimeout for all queued lines to be written. If that times
	// out, the queue drops its older lines, and keeps only the newest tailBytes and all audit
	// lines. The sync then waits up to syncTimeout again.
	syncTimeout = time.Second
	tailBytes   = 16 << 10
)

var errBlocked = errors.New("the log output is blocked")

var totalDropped atomic.Uint64

// Dropped returns how many lines this process has dropped, summed over its outputs.
func Dropped() uint64 { return totalDropped.Load() }

type line struct {
	number uint64
	text   []byte
	// done, if not nil, is closed when the line has been written.
	done chan struct{}
}

type fifo struct {
	lines []line
	bytes int
}

func (f *fifo) pop() line {
	l := f.lines[0]
	f.lines[0], f.lines, f.bytes = line{}, f.lines[1:], f.bytes-len(l.text)
	return l
}

// queue holds the lines that one output has not accepted yet.
type queue struct {
	out    zapcore.WriteSyncer
	notice func(dropped int) []byte

	mu              sync.Mutex
	ordinary, audit fifo
	auditSpace      sync.Cond
	lastNumber      uint64
	// drained is closed when the goroutine that writes has emptied the queue. It is nil while no
	// such goroutine runs.
	drained chan struct{}
	// behind is set when a wait for the output has timed out, and cleared when the queue is empty.
	// While it is set, log calls do not wait.
	behind bool
	// waited is how long log calls have waited for the output since periodStart. It is limited to
	// waitBudget.
	waited      time.Duration
	periodStart time.Time
	// dropped and failure hold the number of dropped lines and the write error that have not been
	// reported yet.
	dropped int
	failure error
}

func newQueue(out zapcore.WriteSyncer, notice func(int) []byte) *queue {
	q := &queue{out: out, notice: notice}
	q.auditSpace.L = &q.mu
	return q
}

// write queues a log line, and takes ownership of the slice text. Lines are written by another
// goroutine, so the returned error may come from writing an earlier line.
func (q *queue) write(text []byte, audit bool) (err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	to := &q.ordinary
	if audit {
		for to = &q.audit; to.bytes >= maxBytes; {
			q.auditSpace.Wait()
		}
	}
	now := time.Now()
	if now.Sub(q.periodStart) >= budgetPeriod {
		q.periodStart, q.waited = now, 0
	}
	q.lastNumber++
	l, budget := line{number: q.lastNumber, text: text}, waitBudget-q.waited
	if budget > 0 && !q.behind {
		l.done = make(chan struct{})
	}
	to.lines, to.bytes = append(to.lines, l), to.bytes+len(text)
	q.trimLocked(maxBytes)
	if q.drained == nil {
		q.drained = make(chan struct{})
		go q.drain()
	}
	if l.done != nil {
		q.awaitLocked(l.done, budget)
		q.waited += time.Since(now)
	}
	err, q.failure = q.failure, nil
	return err
}

// awaitLocked releases the lock while it waits for done. It returns false after a timeout.
func (q *queue) awaitLocked(done <-chan struct{}, timeout time.Duration) bool {
	q.mu.Unlock()
	select {
	case <-done:
		q.mu.Lock()
		return true
	case <-time.After(timeout):
		q.mu.Lock()
		q.behind = q.drained != nil
		return false
	}
}

// trimLocked drops the oldest ordinary (non-audit) lines until the remaining ones fit into the
// given number of bytes. It always keeps the newest line, whatever its size.
func (q *queue) trimLocked(bytes int) {
	for q.ordinary.bytes > bytes && len(q.ordinary.lines) > 1 {
		q.ordinary.pop()
		q.dropped++
		totalDropped.Add(1)
	}
}

func (q *queue) nextLocked() (l line, ok bool) {
	switch audit, ordinary := q.audit.lines, q.ordinary.lines; {
	case len(audit) > 0 && (len(ordinary) == 0 || audit[0].number < ordinary[0].number):
		q.auditSpace.Broadcast()
		return q.audit.pop(), true
	case len(ordinary) > 0:
		return q.ordinary.pop(), true
	}
	return line{}, false
}

// drain writes lines until the queue is empty.
func (q *queue) drain() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for l, ok := q.nextLocked(); ok; l, ok = q.nextLocked() {
		if n := q.dropped; n > 0 && q.outputLocked(q.notice(n)) == nil {
			q.dropped -= n
		}
		if err := q.outputLocked(l.text); err != nil {
			q.dropped, q.failure = q.dropped+1, err
			totalDropped.Add(1)
		}
		if l.done != nil {
			close(l.done)
		}
	}
	close(q.drained)
	q.drained, q.behind = nil, false
}

// outputLocked writes text to the log output. The caller holds q.mu, which is released during the
// write.
func (q *queue) outputLocked(text []byte) error {
	q.mu.Unlock()
	defer q.mu.Lock()
	_, err := q.out.Write(text)
	return err
}

// sync waits until the queued lines are written, and syncs the output. If the output is too slow,
// sync drops the older lines so that the newest ones are still written.
func (q *queue) sync() error {
	deadline := time.After(2 * syncTimeout)
	q.mu.Lock()
	drained := q.drained
	if drained != nil && !q.awaitLocked(drained, syncTimeout) {
		q.trimLocked(tailBytes)
	}
	q.mu.Unlock()
	if drained != nil {
		select {
		case <-drained:
		case <-deadline:
			return errBlocked
		}
	}
	synced := make(chan error, 1)
	go func() { synced <- q.out.Sync() }()
	select {
	case err := <-synced:
		return err
	case <-deadline:
		return errBlocked
	}
}
