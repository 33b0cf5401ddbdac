package placement

import (
	"context"
	"maps"
	"sync"

	"github.com/kvd-io/kvd/placement/clusterstate"
)

// viewNotifier notifies waiters and subscribers when the cluster state changes.
type viewNotifier struct {
	// changed holds a channel that is closed and replaced whenever the cluster state changes in a
	// way that subscribers are notified about.
	changed struct {
		sync.Mutex
		ch chan struct{}
	}
	subs struct {
		sync.Mutex
		next int
		fns  map[int]func(*clusterstate.View)
	}
	publish wake
}

func (n *viewNotifier) init() {
	n.changed.ch, n.subs.fns, n.publish = make(chan struct{}), map[int]func(*clusterstate.View){}, newWake()
}

// announce wakes the waiters and schedules a call of the subscribers. It does not block.
func (n *viewNotifier) announce() {
	n.publish.signal()
	n.changed.Lock()
	defer n.changed.Unlock()
	close(n.changed.ch)
	n.changed.ch = make(chan struct{})
}

func (n *viewNotifier) next() <-chan struct{} {
	n.changed.Lock()
	defer n.changed.Unlock()
	return n.changed.ch
}

func (n *viewNotifier) subscribe(fn func(*clusterstate.View)) (cancel func()) {
	n.subs.Lock()
	defer n.subs.Unlock()
	id := n.subs.next
	n.subs.next++
	n.subs.fns[id] = fn
	n.publish.signal()
	return func() {
		n.subs.Lock()
		defer n.subs.Unlock()
		delete(n.subs.fns, id)
	}
}

// run delivers each new snapshot (view) of the cluster state to the subscribers, until ctx ends. It
// calls first() before each delivery.
func (n *viewNotifier) run(ctx context.Context, view func() *clusterstate.View, first func()) {
	told := map[int]*clusterstate.View{}
	for {
		select {
		case <-ctx.Done():
			return
		case <-n.publish:
		}
		first()
		v := view()
		fns := n.subscribers()
		maps.DeleteFunc(told, func(id int, _ *clusterstate.View) bool { return fns[id] == nil })
		for id, fn := range fns {
			if old := told[id]; old == nil || !v.SameNews(old) {
				told[id] = v
				fn(v)
			}
		}
	}
}

// subscribers returns a copy of the subscriber map, so that they can be called without the lock.
func (n *viewNotifier) subscribers() map[int]func(*clusterstate.View) {
	n.subs.Lock()
	defer n.subs.Unlock()
	return maps.Clone(n.subs.fns)
}
