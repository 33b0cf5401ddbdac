package logstore

import (
	"sync"

	"github.com/kvd-io/kvd/internal/syncutil"
)

// busyNotifier tells a listener whether writes are stalled. It calls the listener from a separate
// goroutine, because the goroutines that detect a stall may hold locks that the listener needs.
type busyNotifier struct {
	f    func(bool)
	wake chan struct{}
	stop chan struct{}
	done chan struct{}

	mu struct {
		sync.Mutex
		busy bool
	}
}

func newBusyNotifier(f func(bool)) *busyNotifier {
	n := &busyNotifier{f: f, wake: make(chan struct{}, 1), stop: make(chan struct{}), done: make(chan struct{})}
	go n.run()
	return n
}

func (n *busyNotifier) set(busy bool) {
	n.mu.Lock()
	n.mu.busy = busy
	n.mu.Unlock()
	syncutil.Wake(n.wake)
}

func (n *busyNotifier) run() {
	defer close(n.done)
	told := false
	for {
		select {
		case <-n.wake:
		case <-n.stop:
			return
		}
		n.mu.Lock()
		busy := n.mu.busy
		n.mu.Unlock()
		if busy != told && n.f != nil {
			n.f(busy)
		}
		told = busy
	}
}

func (n *busyNotifier) close() {
	close(n.stop)
	<-n.done
}
