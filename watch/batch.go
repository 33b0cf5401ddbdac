package watch

import (
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// Batch is an immutable list of events that many watches share. It holds whole revisions, in order.
type Batch struct {
	Events []*mvccpb.Event
	// first and last are the revisions of the first and the last event.
	first, last int64
	bytes       int
	// queued is the number of references to this batch from the send queues of a tenant's streams.
	// It ensures that the batch is charged to the tenant's memory budget only once.
	queued atomic.Int32

	encode  sync.Once
	encoded []byte
}

// eventsField is the protobuf field number of WatchResponse.events.
const eventsField = 11

// Encoded returns the events as encoded in a WatchResponse, including field tags. The result is
// computed once and shared, so the caller must not modify it.
func (b *Batch) Encoded() []byte {
	b.encode.Do(func() {
		b.encoded = appendEvents(make([]byte, 0, b.bytes+b.bytes/8+64*len(b.Events)), b.Events)
	})
	return b.encoded
}

func appendEvents(dst []byte, events []*mvccpb.Event) []byte {
	opts := proto.MarshalOptions{UseCachedSize: true}
	for _, ev := range events {
		dst = protowire.AppendTag(dst, eventsField, protowire.BytesType)
		dst = protowire.AppendVarint(dst, uint64(proto.Size(ev)))
		// Marshalling into memory cannot fail: the bytes fields take any value, and
		// there are no strings, required fields or extensions.
		dst, _ = opts.MarshalAppend(dst, ev)
	}
	return dst
}

// Bits of a watch's event filter.
const (
	noPut = 1 << iota
	noDelete
	withPrev
	variants
)

// batches builds the event batches that the watchers of one span receive from a list of entries.
// Watchers with the same filter share one [Batch].
type batches struct {
	entries []*entry
	// compacted is the compaction revision. Older previous values are omitted.
	compacted int64
	made      [variants]*Batch
	done      [variants]bool
}

// of returns the batch for a filter, or nil if the filter removes all events.
func (b *batches) of(mask uint8) *Batch {
	if !b.done[mask] {
		b.done[mask] = true
		b.made[mask] = newBatch(b.entries, mask, b.compacted)
	}
	return b.made[mask]
}

func newBatch(entries []*entry, mask uint8, compacted int64) *Batch {
	b := &Batch{Events: make([]*mvccpb.Event, 0, len(entries))}
	for _, e := range entries {
		if (e.isDelete() && mask&noDelete != 0) || (!e.isDelete() && mask&noPut != 0) {
			continue
		}
		ev := &e.event
		if mask&withPrev != 0 && e.rev > compacted {
			if prev := e.prev.Load(); prev != nil {
				ev = prev
			}
		}
		if len(b.Events) == 0 {
			b.first = e.rev
		}
		b.last = e.rev
		b.Events = append(b.Events, ev)
		b.bytes += e.size()
		if ev.PrevKv != nil {
			b.bytes += len(ev.PrevKv.Value) + len(ev.PrevKv.Key)
		}
	}
	if len(b.Events) == 0 {
		return nil
	}
	return b
}
