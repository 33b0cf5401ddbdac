package inside

import (
	"errors"
	"reflect"
	"sync"
	"sync/atomic"
	"unsafe"
)

// Dragonboat gives each replica queues of a fixed length, which take most of an idle replica's
// memory. Here they start short (see settings.go) and grow on demand.

// ShortQueue is the initial length of each queue.
const ShortQueue = 16

// Replica gives access to the internals of a running Dragonboat replica.
type Replica struct {
	// node is Dragonboat's internal node object. applies is its apply worker's list of groups with
	// pending work.
	node, applies unsafe.Pointer
	// Messages, Proposals and Reads queue the input for the replica's next step. If a queue is
	// full, a message is dropped and later resent by raft, and a proposal or read is rejected.
	Messages, Proposals, Reads Queue
	// Asleep counts the Raft ticks that the replica has skipped because its idle group was asleep.
	// [Engine.Tick] subtracts this count from the tick number, so that the skipped ticks do not
	// count toward request timeouts.
	//
	// Dragonboat measures a request's timeout from the last tick that the replica received. Without
	// the subtraction, a request made during the sleep would expire at the first tick after the
	// sleep.
	Asleep atomic.Uint64

	pending pendingReads
}

// Replica returns a shard's running replica, or nil if there is none.
func (e *Engine) Replica(shard uint64) (*Replica, error) {
	node, runs := e.replicas.Load(shard)
	if !runs {
		return nil, nil
	}
	v := reflect.ValueOf(node)
	r := &Replica{node: v.UnsafePointer(), applies: e.applyList(shard)}
	return r, errors.Join(r.Messages.find(v, "mq"), r.Proposals.find(v, "incomingProposals"), r.Reads.find(v, "incomingReadIndexes"), r.pending.find(v))
}

// Queue gives access to one of Dragonboat's double-buffered queues. Producers fill one slice while
// the step worker reads the other.
type Queue struct {
	mu          *sync.Mutex
	left, right reflect.Value
	fillsLeft   *bool
	// The field length is the size of each of the queue's two slices. The field filled counts the
	// items in the slice that producers are filling. The field read counts the items in the slice
	// that the step worker is reading, and is nil if Dragonboat's queue has no such counter.
	length, filled, read *uint64
}

func (q *Queue) find(node reflect.Value, name string) (err error) {
	part := func(part string) reflect.Value {
		v, failed := field(node, name, part)
		err = errors.Join(err, failed)
		return v
	}
	mu, fillsLeft, length, filled := part("mu"), part("leftInWrite"), part("size"), part("idx")
	q.left, q.right = part("left"), part("right")
	if err != nil {
		return err
	}
	q.mu, q.fillsLeft = mu.Addr().Interface().(*sync.Mutex), fillsLeft.Addr().Interface().(*bool)
	q.length, q.filled = length.Addr().Interface().(*uint64), filled.Addr().Interface().(*uint64)
	if read, err := field(node, name, "oldIdx"); err == nil {
		q.read = read.Addr().Interface().(*uint64)
	}
	return nil
}

// Reserve doubles the queue's capacity, up to limit, until the given number of additional items
// fits.
func (q *Queue) Reserve(more, limit uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	length := *q.length
	for length < *q.filled+more && length < limit {
		length = min(2*length, limit)
	}
	q.resizeLocked(length)
}

// Double doubles the queue's capacity, up to limit. It returns false if the queue was already at
// the limit.
func (q *Queue) Double(limit uint64) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	short := *q.length < limit
	q.resizeLocked(min(2**q.length, limit))
	return short
}

// Shorten resets the queue's length to ShortQueue, unless it would then be more than half full.
func (q *Queue) Shorten() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if *q.filled <= ShortQueue/2 {
		q.resizeLocked(ShortQueue)
	}
}

// resizeLocked replaces both of the queue's slices with new slices of the given length. It does not
// modify the old slice that the step worker may still be reading.
func (q *Queue) resizeLocked(length uint64) {
	if length == *q.length {
		return
	}
	filling, other := q.left, q.right
	if !*q.fillsLeft {
		filling, other = other, filling
	}
	next := reflect.MakeSlice(filling.Type(), int(length), int(length))
	reflect.Copy(next, filling.Slice(0, int(*q.filled)))
	filling.Set(next)
	other.Set(reflect.MakeSlice(other.Type(), int(length), int(length)))
	*q.length = length
	if q.read != nil {
		*q.read = 0
	}
}
