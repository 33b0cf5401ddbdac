package eventlog

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	maxTextBytes = 512
	maxShards    = 8
	// repeatAfter is how long a failure that keeps recurring is not recorded again.
	repeatAfter = time.Hour
	// maxRepeats limits the events with the same text, so that a crash loop cannot fill the log.
	maxRepeats = 50
	// maxClockError is how far in the future an event may be before it is the first to be dropped.
	maxClockError = time.Hour
)

// Config configures a Log.
type Config struct {
	Member uint64
	Path   string
	// Keep is the number of routine events that are kept, and also the number of other events.
	Keep int
	// Discard ignores and replaces an existing file, which belongs to another cluster.
	Discard bool
	// Sync makes appended events survive a power loss.
	Sync bool
	// Name formats a member's ID.
	Name func(member uint64) string
	// Share sends the events that this member has recorded to the other members.
	Share  func([]*kvdpb.ClusterEvent)
	Logger *zap.Logger
}

// Log is a member's event log. Record and Name can be called on a nil Log.
type Log struct {
	cfg               Config
	file              file
	unsaved, unshared queue

	mu sync.Mutex
	// routine and major are sorted, oldest first.
	routine, major []*kvdpb.ClusterEvent
	// last is the time of the event that this process recorded last.
	last int64
}

// Open loads the saved events.
func Open(cfg Config) *Log {
	l := &Log{cfg: cfg}
	l.file = file{path: cfg.Path, sync: cfg.Sync, maxLines: 4 * cfg.Keep, all: l.all, log: cfg.Logger}
	l.unsaved = queue{limit: 4 * cfg.Keep, drain: l.file.save}
	l.unshared = queue{limit: cfg.Keep, drain: cfg.Share}
	saved := l.file.load()
	if cfg.Discard && len(saved) > 0 {
		saved, l.file.corrupt = nil, true
	}
	for _, e := range saved {
		l.insert(e)
	}
	return l
}

// Close waits until the pending events are saved and sent. Later events stay in memory.
func (l *Log) Close(ctx context.Context) error {
	return cmp.Or(l.unsaved.close(ctx), l.unshared.close(ctx))
}

// Name formats a member's ID for the text of an event.
func (l *Log) Name(member uint64) string {
	if l == nil {
		return fmt.Sprintf("%x", member)
	}
	return l.cfg.Name(member)
}

// Record adds a new event, and takes ownership of it.
func (l *Log) Record(e *kvdpb.ClusterEvent) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now().UnixMicro()
	if now <= l.last && l.last-now < time.Second.Microseconds() {
		now = l.last + 1 // keeps the order of events within one microsecond
	}
	l.last = now
	l.recordLocked(now, e)
}

// RecordAt is like Record, for something that happened earlier.
func (l *Log) RecordAt(at time.Time, e *kvdpb.ClusterEvent) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.recordLocked(at.UnixMicro(), e)
}

func (l *Log) recordLocked(unixMicros int64, e *kvdpb.ClusterEvent) {
	e.Id, e.UnixMicros, e.RecordedBy = rand.Uint64(), unixMicros, l.cfg.Member
	if !l.repeatsFailure(e) && l.insert(e) {
		l.unsaved.push(e)
		l.unshared.push(e)
	}
}

// repeatsFailure reports whether a recent attempt at the same operation failed with the same
// result, and no attempt has succeeded since.
func (l *Log) repeatsFailure(e *kvdpb.ClusterEvent) bool {
	if e.Error == "" || e.Running != nil { // a missing shutdown would look like a crash
		return false
	}
	message := truncate(e.Message)
	for _, old := range slices.Backward(*l.classOf(e)) {
		if old.Message == message && (old.Error == "" || old.Result == e.Result) {
			return old.Error != "" && e.UnixMicros-old.UnixMicros < repeatAfter.Microseconds()
		}
	}
	return false
}

// Merge adds the events of another member's log, and takes ownership of them.
func (l *Log) Merge(events []*kvdpb.ClusterEvent) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range events {
		if l.insert(e) {
			l.unsaved.push(e)
		}
	}
}

func (l *Log) classOf(e *kvdpb.ClusterEvent) *[]*kvdpb.ClusterEvent {
	switch e.Kind {
	case kvdpb.ClusterEvent_LEADER, kvdpb.ClusterEvent_MEMBER, kvdpb.ClusterEvent_ALARM, kvdpb.ClusterEvent_SETTING, kvdpb.ClusterEvent_PROBLEM:
		return &l.major
	}
	return &l.routine
}

// insert reports whether the log has gained the event.
func (l *Log) insert(e *kvdpb.ClusterEvent) bool {
	class := l.classOf(e)
	at, known := slices.BinarySearchFunc(*class, e, compare)
	if known {
		return false
	}
	e.Message, e.Reason, e.Error = truncate(e.Message), truncate(e.Reason), truncate(e.Error)
	e.Shards = slices.Clone(e.Shards[:min(len(e.Shards), maxShards)])
	e.ProtoReflect().SetUnknown(nil)
	if e.Problem != nil {
		e.Problem.ProtoReflect().SetUnknown(nil)
	}
	*class = slices.Insert(*class, at, e)
	drop := l.surplus(*class, e)
	if drop >= 0 {
		*class = slices.Delete(*class, drop, drop+1)
	}
	return drop != at
}

// surplus returns the index of the event to drop after an insertion, or -1.
func (l *Log) surplus(class []*kvdpb.ClusterEvent, added *kvdpb.ClusterEvent) int {
	var repeats []int
	for i, e := range class {
		if repeated(e, added) {
			repeats = append(repeats, i)
		}
	}
	switch last := len(class) - 1; {
	case len(repeats) > maxRepeats:
		// The first event shows when the series began, and a new error when its cause changed.
		for i := 1; i < maxRepeats/2; i++ {
			if class[repeats[i]].Error == class[repeats[i-1]].Error {
				return repeats[i]
			}
		}
		return repeats[1]
	case len(class) <= l.cfg.Keep:
		return -1
	case class[last].UnixMicros > time.Now().Add(maxClockError).UnixMicro():
		return last
	}
	return 0
}

// repeated reports whether two events have the same text, or belong to the same problem.
func repeated(a, b *kvdpb.ClusterEvent) bool {
	if a.Problem != nil && b.Problem != nil {
		return a.Problem.Kind == b.Problem.Kind && a.Problem.Subject == b.Problem.Subject && a.MemberId == b.MemberId
	}
	return a.Message == b.Message && a.Reason == b.Reason
}

func truncate(text string) string {
	if text = strings.ToValidUTF8(text, "?"); len(text) <= maxTextBytes {
		return text
	}
	return strings.ToValidUTF8(text[:maxTextBytes-len("…")], "") + "…"
}

// all returns the events, oldest first.
func (l *Log) all() []*kvdpb.ClusterEvent {
	l.mu.Lock()
	events := slices.Concat(l.routine, l.major)
	l.mu.Unlock()
	slices.SortFunc(events, compare)
	return events
}

// List returns the newest events that match a request. The caller must not modify the events.
func (l *Log) List(req *kvdpb.EventListRequest) *kvdpb.EventListResponse { return Select(l.all(), req) }

// queue passes batches of events to drain, on a goroutine that exists only while there are events.
// A full queue drops its oldest event.
type queue struct {
	limit int
	drain func([]*kvdpb.ClusterEvent)

	mu      sync.Mutex
	pending []*kvdpb.ClusterEvent
	// done is closed when the goroutine ends. It is nil if none is running.
	done   chan struct{}
	closed bool
}

func (q *queue) push(e *kvdpb.ClusterEvent) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return
	}
	if q.pending = append(q.pending, e); len(q.pending) > q.limit {
		q.pending = q.pending[1:]
	}
	if q.done == nil {
		q.done = make(chan struct{})
		go func() {
			for batch := q.next(); batch != nil; batch = q.next() {
				q.drain(batch)
			}
		}()
	}
}

func (q *queue) next() (batch []*kvdpb.ClusterEvent) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if batch, q.pending = q.pending, nil; batch == nil {
		close(q.done)
		q.done = nil
	}
	return batch
}

func (q *queue) close(ctx context.Context) error {
	q.mu.Lock()
	done := q.done
	q.closed = true
	q.mu.Unlock()
	if done == nil {
		return nil
	}
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
