package watch

import (
	"bytes"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard"
)

// entry is one event, shared by the ring buffer of its segment and by every watch that receives it.
// Once it is shared, only prev and slot change.
type entry struct {
	rev, sub int64
	// revisionEvents is the number of events of this revision in the whole key space, or 0 if that
	// is unknown. Unlike shard.Event.Sole, it stays meaningful after a split has separated them.
	revisionEvents int64
	// key is the encoded key.
	key []byte
	// event is the event as clients receive it, and event.Kv points to kv. kv holds the client's
	// key, not the encoded key.
	event mvccpb.Event
	kv    mvccpb.KeyValue
	// prev is the event with its previous value. It is set when a watch with prev_kv first needs
	// it.
	prev atomic.Pointer[mvccpb.Event]
	slot slot
}

// entryOverhead is the approximate memory of an event without its key and value.
const entryOverhead = 256

// newEntry builds an entry from an applied or stored event. ok is false for a key that clients
// cannot watch.
func newEntry(rev, sub int64, kv *mvccpb.KeyValue, tombstone bool) (e *entry, ok bool) {
	user, ok := keyspace.UserKey(kv.Key)
	if !ok {
		return nil, false
	}
	e = &entry{rev: rev, sub: sub, key: kv.Key}
	e.kv.Key, e.kv.ModRevision = user, rev
	e.event.Kv = &e.kv
	if tombstone {
		e.event.Type = mvccpb.Event_DELETE
		return e, true
	}
	e.kv.Value, e.kv.Lease = kv.Value, kv.Lease
	e.kv.CreateRevision, e.kv.Version = kv.CreateRevision, kv.Version
	if e.isCreate() {
		e.prev.Store(&e.event)
	}
	return e, true
}

func entryOf(ev *shard.Event) (*entry, bool) {
	return newEntry(ev.Revision, ev.Sub, ev.KV, ev.Tombstone)
}

func (e *entry) isDelete() bool { return e.event.Type == mvccpb.Event_DELETE }

// isCreate reports whether the key did not exist before, so that there is no previous value to look
// for.
func (e *entry) isCreate() bool { return !e.isDelete() && e.kv.CreateRevision == e.rev }

func (e *entry) size() int { return len(e.key) + len(e.kv.Value) }

// memory returns the approximate memory of the event, including its previous value if it has one.
func (e *entry) memory() int {
	size := entryOverhead + e.size()
	if prev := e.prev.Load().GetPrevKv(); prev != nil {
		size += entryOverhead + len(prev.Value)
	}
	return size
}

// stored returns a copy of the version that the event wrote, or nil if the event is a deletion.
func (e *entry) stored() *mvccpb.KeyValue {
	if e.isDelete() {
		return nil
	}
	return &mvccpb.KeyValue{
		Value: bytes.Clone(e.kv.Value), Lease: e.kv.Lease,
		CreateRevision: e.kv.CreateRevision, ModRevision: e.rev, Version: e.kv.Version,
	}
}

// setPrev records the key's previous value for watches with prev_kv. prev is nil if that value was
// compacted or the key did not exist.
func (e *entry) setPrev(prev *mvccpb.KeyValue) {
	if prev == nil {
		e.prev.Store(&e.event)
		return
	}
	e.prev.Store(&mvccpb.Event{
		Type: e.event.Type,
		Kv:   &e.kv,
		PrevKv: &mvccpb.KeyValue{
			Key: e.kv.Key, Value: prev.Value, Lease: prev.Lease,
			CreateRevision: prev.CreateRevision, ModRevision: prev.ModRevision, Version: prev.Version,
		},
	})
}

// before orders entries of different shards by revision, and then by sub-revision.
func (e *entry) before(o *entry) bool {
	if e.rev != o.rev {
		return e.rev < o.rev
	}
	return e.sub < o.sub
}
