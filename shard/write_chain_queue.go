package shard

import "sync"

// chainQueue combines writes that hold their latches into one [writeChain].
//
// A request that waits for two chains can join neither. If requests have several contended keys,
// concurrent chains therefore keep each other short. So a write enters this queue if it shares a
// waiter with another request. While a chain from the queue is in flight and still shares a waiter,
// the queued writes wait for it. The next chain then holds all contended latches.
//
// A queued write waits for at most one commit, which needs no further latches. Admission control
// bounds the queue's length.
type chainQueue struct {
	mu struct {
		sync.Mutex
		writes []*write
		// running is set while a goroutine serves the queue.
		running bool
	}
}

// add queues a write that holds its latches.
func (q *chainQueue) add(w *write) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.mu.writes = append(q.mu.writes, w)
	if !q.mu.running {
		q.mu.running = true
		go q.run(w.t)
	}
}

// pop removes the oldest write. It returns nil if the queue is empty.
func (q *chainQueue) pop() (w *write) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.mu.writes) > 0 {
		w, q.mu.writes[0] = q.mu.writes[0], nil
		q.mu.writes = q.mu.writes[1:]
	}
	return w
}

// keepRunning reports whether writes are queued. If not, the queue's goroutine must exit.
func (q *chainQueue) keepRunning() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.mu.running = len(q.mu.writes) > 0
	return q.mu.running
}

func (q *chainQueue) run(t *tenure) {
	for q.keepRunning() {
		c := newWriteChain(t)
		for !c.full() {
			w := q.pop()
			if w == nil {
				break
			}
			c.addHolder(w)
			c.addWaiters()
		}
		// Waiting would not improve on a chain that is already large.
		if c.head == nil || c.full() || c.out.Bytes > t.cfg.Limits.BatchBytes/2 || !t.latches.SharesWaiters(&c.head.guard) {
			c.send()
			continue
		}
		c.released = make(chan struct{}, 1)
		c.send()
		select {
		case <-c.released:
		case <-t.ctx.Done():
		}
	}
}
