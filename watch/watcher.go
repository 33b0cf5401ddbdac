package watch

import (
	"container/heap"
	"sync/atomic"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// watcher is one watch of a stream.
//
// A watcher is in exactly one place: in a live group, in a catch-up group (cohort), stalled on its
// stream, or with the task that moves it between them. next is its position: the stream has
// received exactly the events below that revision.
type watcher struct {
	stream *Stream
	id     int64
	span   keyspace.Span
	// start is the revision that the client asked for; 0 for "now".
	start int64
	// born is the cluster's revision when the watch was created.
	born int64
	// mask is the event filter: a combination of noPut, noDelete and withPrev.
	mask     uint8
	fragment bool
	progress bool

	// group is the watcher's group, or nil while the watcher is stalled or being moved between
	// groups. canceled is set before the watcher is removed, so that a task that is moving the
	// watcher drops it.
	group    atomic.Pointer[group]
	canceled atomic.Bool

	// next is the first revision that the watcher has not received. Only the group, stream or task
	// that holds the watcher may access it. While a group is delivering events to the watcher, next
	// is not updated, and the group's delivered revision (group.pos) counts instead.
	next int64
	// slot is the watcher's index in streamSet.watchers, and future its index in the futures heap.
	// The group's lock guards both.
	slot   int
	future int

	// The remaining fields are guarded by stream.mu.

	// last is the largest revision queued for this watch, in events or in a progress notification.
	last int64
	// tail is the sequence number, in the stream's send queue, of this watch's last response with
	// events.
	tail uint64
	// quiet is set if the watch has had no events since the last periodic progress tick.
	quiet bool
	// told is the revision that this watch must reach before its pending progress notification is
	// sent, or 0 if none is pending.
	told int64
	// compacted is set if a compaction has canceled the watch. As in etcd, its ID stays in use
	// until the client cancels it.
	compacted bool
}

// futures holds the watchers whose start revision their group has not reached yet. It is a
// min-heap, ordered by watcher.next.
type futures []*watcher

func (f futures) Len() int           { return len(f) }
func (f futures) Less(i, j int) bool { return f[i].next < f[j].next }
func (f futures) Swap(i, j int) {
	f[i], f[j] = f[j], f[i]
	f[i].future, f[j].future = i, j
}

// Push implements heap.Interface.
func (f *futures) Push(x any) {
	w := x.(*watcher)
	w.future = len(*f)
	*f = append(*f, w)
}

// Pop implements heap.Interface.
func (f *futures) Pop() any {
	old := *f
	w := old[len(old)-1]
	old[len(old)-1] = nil
	*f = old[:len(old)-1]
	return w
}

func (f *futures) add(w *watcher) { heap.Push(f, w) }

func (f *futures) pop() *watcher { return heap.Pop(f).(*watcher) }

// remove removes a watcher, and reports whether it was in the heap.
func (f *futures) remove(w *watcher) bool {
	if w.future >= len(*f) || (*f)[w.future] != w {
		return false
	}
	heap.Remove(f, w.future)
	return true
}
