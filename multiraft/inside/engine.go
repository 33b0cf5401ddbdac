package inside

import (
	"errors"
	"fmt"
	"reflect"
	"sync"
	"unsafe"

	"github.com/lni/dragonboat/v4"
)

//go:linkname setApplyReady github.com/lni/dragonboat/v4.(*engine).setApplyReady
func setApplyReady(engine unsafe.Pointer, shard uint64)

//go:linkname setShardReady github.com/lni/dragonboat/v4.(*readyShard).setShardReady
func setShardReady(list unsafe.Pointer, shard uint64)

// Engine gives access to the workers of a Dragonboat node host. The node host must be open during
// every call.
type Engine struct {
	nh     *dragonboat.NodeHost
	engine unsafe.Pointer
	// replicas maps shard IDs to Dragonboat's internal node objects.
	replicas *sync.Map
	// steps and applies hold, for each step worker and apply worker, its list of groups with
	// pending work.
	steps, applies []unsafe.Pointer
	changes        changes
	breakers       breakers
}

var errOtherVersion = errors.New("this version of Dragonboat is not supported by kvd")

// field follows a path of struct field names from v, dereferencing pointers. The result is settable
// even if the field is unexported.
func field(v reflect.Value, names ...string) (reflect.Value, error) {
	for _, name := range names {
		if v = reflect.Indirect(v); v.Kind() == reflect.Struct {
			v = v.FieldByName(name)
		}
		if !v.CanAddr() {
			return v, fmt.Errorf("%w: it has no field %s", errOtherVersion, name)
		}
		v = reflect.NewAt(v.Type(), v.Addr().UnsafePointer()).Elem()
	}
	return v, nil
}

func engineOf(nh *dragonboat.NodeHost) (*Engine, error) {
	engine, err := field(reflect.ValueOf(nh), "engine")
	if err != nil {
		return nil, err
	}
	replicas, err := field(reflect.ValueOf(nh), "mu", "shards")
	if err != nil {
		return nil, err
	}
	e := &Engine{nh: nh, engine: engine.UnsafePointer(), replicas: replicas.Addr().Interface().(*sync.Map)}
	for name, to := range map[string]*[]unsafe.Pointer{"stepWorkReady": &e.steps, "applyWorkReady": &e.applies} {
		lists, err := field(engine, name, "maps")
		if err != nil {
			return nil, err
		}
		for _, list := range lists.Seq2() {
			*to = append(*to, list.UnsafePointer())
		}
	}
	return e, errors.Join(e.changes.find(nh), e.breakers.find(nh))
}

// Wake makes Dragonboat's apply worker check a shard for pending work.
//
// This works around a missed wakeup. An apply worker opens each new replica, and gets two
// notifications for it: that the group exists, and that the group has work. A busy worker may see
// the second notification first and ignore it, until its next scan of all groups
// (NodeReloadMillisecond in settings.go). Under load, that delayed one in a few hundred replica
// starts, including those of newly split shards.
func (e *Engine) Wake(shard uint64) { setApplyReady(e.engine, shard) }

// WakeAll is Wake for many shards. It notifies each worker only once, because a redundant
// notification makes the worker scan all its groups (see noShard).
func (e *Engine) WakeAll(shards []uint64) {
	last := map[unsafe.Pointer]uint64{}
	for _, shard := range shards {
		list := e.applyList(shard)
		setShardReady(list, shard)
		last[list] = shard
	}
	for _, shard := range last {
		e.Wake(shard)
	}
}

func (e *Engine) applyList(shard uint64) unsafe.Pointer {
	return e.applies[shard%uint64(len(e.applies))]
}

// noShard is a dummy Raft group ID that keeps Dragonboat's workers from scanning all their groups.
// A worker does such a scan whenever it wakes up with an empty list of ready groups. That happens
// constantly under load, and each scan takes 20 ms for 2,000 groups. kvd therefore adds noShard to
// the list in each iteration of the worker's loop, so that the list is never empty.
const noShard = 0

// Stepping adds a dummy group (noShard) to a step worker's list of ready groups. If the list were
// empty at the next wakeup, the worker would scan all its groups, which is slow. Each step worker
// must call Stepping in every iteration of its loop. Workers are numbered from 1.
func (e *Engine) Stepping(worker uint64) { setShardReady(e.steps[worker-1], noShard) }

// Applying adds a dummy group (noShard) to the ready list of the replica's apply worker. If the
// list were empty at the next wakeup, the worker would scan all its groups, which is slow. The
// worker calls Applying when it applies the replica's entries.
func (r *Replica) Applying() { setShardReady(r.applies, noShard) }
