package inside

import (
	"context"
	"fmt"
	"maps"
	"reflect"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/kvd-io/kvd/internal/base/notify"
	"github.com/kvd-io/kvd/internal/base/timeutil"
)

// Dragonboat runs each Raft group on a fixed step worker. This file reserves half of the workers as
// spare workers, and moves groups to them and back.
//
// Invariant: two step workers never have the same group loaded. A group is therefore first assigned
// to a worker that does not exist (it is parked), and gets its new worker only after the old one
// has unloaded it. Messages and proposals for a parked group stay in the group's queues.

//go:linkname setStepReady github.com/lni/dragonboat/v4.(*engine).setStepReady
func setStepReady(engine unsafe.Pointer, shard uint64)

// loadPoll is how often a move checks whether a step worker has loaded or unloaded a group.
const loadPoll = 200 * time.Microsecond

// partition assigns Raft groups to step workers, which it numbers from 0. It implements
// Dragonboat's interface IPartitioner.
type partition struct {
	// regular is the number of regular workers, and also of spare workers.
	regular uint64
	// moved holds the worker of each group that is not on its regular worker. It is replaced, under
	// the lock in Engine.changes, and never modified.
	moved atomic.Pointer[map[uint64]uint64]
	// loaded is Dragonboat's map from each worker to the groups that it has loaded. loadedMu guards
	// it.
	loaded   reflect.Value
	loadedMu *sync.Mutex
	// reload holds the channels that make the workers load their groups again.
	reload []chan struct{}
}

// GetPartitionID returns the worker of a Raft group.
func (p *partition) GetPartitionID(shard uint64) uint64 {
	if worker, ok := (*p.moved.Load())[shard]; ok {
		return worker
	}
	return shard % p.regular
}

// spareFor returns the spare worker that a Raft group moves to.
func (p *partition) spareFor(shard uint64) uint64 { return p.regular + shard%p.regular }

// ReserveSpareWorkers makes the second half of the step workers run only the groups that are passed
// to UseSpareWorkers. The number of step workers must be even. Call it before any replica starts.
func (e *Engine) ReserveSpareWorkers() (err error) {
	find := func(names ...string) reflect.Value {
		v, missing := field(reflect.ValueOf(e.nh), append([]string{"engine"}, names...)...)
		if missing != nil {
			err = missing
		}
		return v
	}
	p := &e.partition
	p.regular, p.loaded = uint64(len(e.steps)/2), find("loaded", "nodes")
	p.moved.Store(new(map[uint64]uint64))
	lock := find("loaded", "mu")
	for _, name := range []string{"stepWorkReady", "stepCCIReady"} {
		partitioner, lists, channels := find(name, "partitioner"), find(name, "maps"), find(name, "channels")
		if err != nil {
			return err
		}
		if !reflect.TypeOf(p).AssignableTo(partitioner.Type()) {
			return fmt.Errorf("%w: its partitioner has another type", errOtherVersion)
		}
		// Notifications for a parked group go to the last worker, which ignores them.
		for _, all := range []reflect.Value{lists, channels} {
			replace[[]byte](all, reflect.Append(all, all.Index(all.Len()-1)))
		}
		replace[any](partitioner, reflect.ValueOf(p))
	}
	p.loadedMu, p.reload = lock.Addr().Interface().(*sync.Mutex), find("stepCCIReady", "channels").Interface().([]chan struct{})
	return nil
}

// replace assigns v to a field that has the memory layout of T, and hides the write from the race
// detector. Idle step workers do read these fields. That is harmless, because they use only the
// elements that the old and new slices share, and use no partitioner while there are no replicas.
func replace[T any](to, v reflect.Value) {
	converted := reflect.New(to.Type())
	converted.Elem().Set(v)
	store((*T)(to.Addr().UnsafePointer()), *(*T)(converted.UnsafePointer()))
}

// UseSpareWorkers moves the given Raft groups to the spare step workers, and all other groups back
// to their regular workers. Calls must not overlap with each other or with the stop of a replica.
// ctx may end only when the node host is about to close, because groups can then be left without a
// worker.
func (e *Engine) UseSpareWorkers(ctx context.Context, shards []uint64) {
	if ctx.Err() != nil {
		return // an earlier call may have left groups parked
	}
	p := &e.partition
	before, after := *p.moved.Load(), map[uint64]uint64{}
	for _, shard := range shards {
		after[shard] = p.spareFor(shard)
	}
	// from holds the current worker of each group that moves.
	from, parked := map[uint64]uint64{}, maps.Clone(after)
	for _, all := range []map[uint64]uint64{before, after} {
		for shard := range all {
			if before[shard] != after[shard] {
				from[shard], parked[shard] = p.GetPartitionID(shard), 2*p.regular
			}
		}
	}
	if len(from) == 0 {
		return
	}
	// A worker may have listed its groups just before the change, and not published the list yet.
	// So a group counts as unloaded only if it is missing from a list that was published later.
	outdated := e.assign(parked)
	for shard, worker := range from {
		for l := p.listOf(worker); l.Pointer() == outdated[worker].Pointer() || has(l, shard); l = p.listOf(worker) {
			if !timeutil.Sleep(ctx, loadPoll) {
				return
			}
		}
	}
	e.assign(after)
	// Notifications were ignored during the move, so wake each group once its worker has loaded it.
	for shard := range from {
		for !has(p.listOf(p.GetPartitionID(shard)), shard) {
			if _, runs := e.replicas.Load(shard); !runs || !timeutil.Sleep(ctx, loadPoll) {
				break
			}
		}
		setStepReady(e.engine, shard)
	}
}

// assign changes the groups' workers, and makes every step worker load its groups again. It returns
// the workers' lists at the time of the change.
func (e *Engine) assign(moved map[uint64]uint64) (lists []reflect.Value) {
	p := &e.partition
	e.changes.mu.Lock()
	defer e.changes.mu.Unlock()
	p.moved.Store(&moved)
	*e.changes.count++
	for worker := range 2 * p.regular {
		lists = append(lists, p.listOf(worker))
		notify.Wake(p.reload[worker])
	}
	return lists
}

// listOf returns the map of the groups that a step worker has loaded. The worker never modifies the
// map, but publishes a new one.
func (p *partition) listOf(worker uint64) reflect.Value {
	const stepWorker = 0 // the kind of worker
	key := struct{ id, kind uint64 }{worker + 1, stepWorker}
	p.loadedMu.Lock()
	defer p.loadedMu.Unlock()
	if list := p.loaded.MapIndex(reflect.NewAt(p.loaded.Type().Key(), unsafe.Pointer(&key)).Elem()); list.IsValid() {
		return list
	}
	return reflect.Zero(p.loaded.Type().Elem())
}

func has(list reflect.Value, shard uint64) bool {
	return list.MapIndex(reflect.ValueOf(shard)).IsValid()
}

// OnSpareWorker reports whether a group is assigned to a spare step worker.
func (e *Engine) OnSpareWorker(shard uint64) bool {
	return e.partition.GetPartitionID(shard) == e.partition.spareFor(shard)
}
