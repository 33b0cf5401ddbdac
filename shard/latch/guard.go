package latch

// Status is the result of Acquire or WaitWriters.
type Status uint8

const (
	// Granted means that the request did not have to wait. The waiter is not called.
	Granted Status = iota
	// Queued means that the request is waiting. The waiter will be called.
	Queued
	// Closed means that the manager is closed and nothing was acquired. The waiter is not called.
	Closed
)

// Waiter is called when a queued guard is granted (ok is true), or when the manager is closed first
// (ok is false). It runs, without locks, on the goroutine that released the last blocker or closed
// the manager. It must not block.
type Waiter interface {
	Latched(g *Guard, ok bool)
}

type state uint8

const (
	idle state = iota
	waiting
	held
	ghost // canceled while waiting, but still in the queue
)

// Guard is one request's set of latches. The zero value is ready for use, and a guard can be reused
// after Release. A guard must not be copied or moved while in use.
type Guard struct {
	waiter Waiter
	state  state
	// inherited is used only inside inheritBlocked, which moves the waiters of one guard to another
	// guard. The flag marks the waiters that are being moved, so that a waiter of both guards is
	// not counted twice.
	inherited bool
	blockers  int
	// blocked lists the guards that wait for this one.
	blocked []*Guard
	points  []pointRef
	ranges  []*ranged
	// prev and next link the guard into the manager's list of all waiting guards.
	prev, next *Guard

	onePoint [1]pointRef
}

// hasLatches reports whether g holds or waits for a latch. A guard of WaitWriters has none.
func (g *Guard) hasLatches() bool { return len(g.points)+len(g.ranges) > 0 }

// pointRef is a latch on one key.
type pointRef struct {
	point *point
	write bool
}

// point is a key that some guard has a latch on.
type point struct {
	key string
	// refs counts the latches on the key, held or waiting.
	refs int
	// holder is the guard that holds the key for writing.
	holder *Guard
	// last is the most recent guard that holds or waits for a write latch on the key. readers lists
	// the guards that requested a read latch after that guard and have not released it.
	last    *Guard
	readers []*Guard
}

// ranged is a latch on a span of more than one key.
type ranged struct {
	start, end string
	seq        uint64
	write      bool
	guard      *Guard
}
