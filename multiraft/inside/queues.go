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

// ShortQueue is the length that they begin with.
const ShortQueue = 16

// Replica is one that was started.
type Replica struct {
	// node is Dragonboat's, applies the list of its apply worker.
	node, applies unsafe.Pointer
	// Messages, Proposals and Reads hold what waits for the replica's next step. A message that
	// does not fit is dropped, and raft sends it again; the others are refused.
	Messages, Proposals, Reads Queue
	// Asleep counts the ticks that the replica has slept through. Tick subtracts them, because a
	// request's timeout starts at the last delivered tick, and would otherwise expire at the next.
	Asleep atomic.Uint64

	pending pendingReads
}

// Replica returns the one of a shard; nil if none runs.
func (e *Engine) Replica(shard uint64) (*Replica, error) {
	node, runs := e.replicas.Load(shard)
	if !runs {
		return nil, nil
	}
	v := reflect.ValueOf(node)
	r := &Replica{node: v.UnsafePointer(), applies: e.applyList(shard)}
	return r, errors.Join(r.Messages.find(v, "mq"), r.Proposals.find(v, "incomingProposals"), r.Reads.find(v, "incomingReadIndexes"), r.pending.find(v))
}

// Queue is two slices, of which one is filled while the step worker reads the other one.
type Queue struct {
	mu          *sync.Mutex
	left, right reflect.Value
	fillsLeft   *bool
	// filled counts what is in the one, read what was in the other one, if that is kept.
	length, filled, read *uint64
}

func (q *Queue) find(node reflect.Value, name string) (err error) {
	part := func(part string) reflect.Value {
		v, failed := field(node, name, part)
		err = errors.Join(err, failed)
		return v
	}
	mu, fillsLeft, length, filled := part("mu"), part("leftInWrite"), part("size"), part("idx")
	if q.left, q.right = part("left"), part("right"); err != nil {
		return err
	}
	q.mu, q.fillsLeft = mu.Addr().Interface().(*sync.Mutex), fillsLeft.Addr().Interface().(*bool)
	q.length, q.filled = length.Addr().Interface().(*uint64), filled.Addr().Interface().(*uint64)
	if read, err := field(node, name, "oldIdx"); err == nil {
		q.read = read.Addr().Interface().(*uint64)
	}
	return nil
}

// Reserve doubles the length, up to limit, until more additional items fit.
func (q *Queue) Reserve(more, limit uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	length := *q.length
	for length < *q.filled+more && length < limit {
		length = min(2*length, limit)
	}
	q.resizeLocked(length)
}

// Double doubles the length, up to limit. It returns false if the queue was at the limit.
func (q *Queue) Double(limit uint64) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	short := *q.length < limit
	q.resizeLocked(min(2**q.length, limit))
	return short
}

// Shorten gives the queue the length that it began with, unless more than half of that is in it.
func (q *Queue) Shorten() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if *q.filled <= ShortQueue/2 {
		q.resizeLocked(ShortQueue)
	}
}

// resizeLocked does not touch the slice that the step worker may be reading.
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
	if *q.length = length; q.read != nil {
		*q.read = 0
	}
}
