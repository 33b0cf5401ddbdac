package watch

import (
	"slices"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
)

// InvalidWatchID is the watch ID of responses that apply to no watch, or to all watches of a
// stream.
const InvalidWatchID int64 = clientv3.InvalidWatchID

// Response is a pb.WatchResponse whose events are shared with other watches. It is valid only
// during the send callback, but its batches and the result of Message may be retained.
type Response struct {
	WatchID int64
	// Revision is Header.Revision. This response and earlier ones contain all of the watch's events
	// up to it.
	Revision        int64
	Created         bool
	Canceled        bool
	CompactRevision int64
	CancelReason    string
	// Fragment means that this response continues in the next one.
	Fragment bool
	// Batches hold the events, in the order of revisions.
	Batches []*Batch
}

// Header holds the response header's fields other than the revision.
type Header struct{ ClusterID, MemberID, RaftTerm uint64 }

// EventCount returns how many events the response carries.
func (r *Response) EventCount() int {
	n := 0
	for _, b := range r.Batches {
		n += len(b.Events)
	}
	return n
}

// UpTo returns the response without the revisions above the given one.
func (r *Response) UpTo(revision int64) *Response {
	cut := *r
	cut.Revision = min(r.Revision, revision)
	if n := len(r.Batches); n > 0 && r.Batches[n-1].last > revision {
		later := func(e *mvccpb.Event) bool { return e.Kv.ModRevision > revision }
		cut.Batches = []*Batch{{Events: slices.DeleteFunc(slices.Clone(r.Events()), later)}}
	}
	return &cut
}

// Events returns the events of all batches. The events are shared and must not
// be changed.
func (r *Response) Events() []*mvccpb.Event {
	if len(r.Batches) == 0 {
		return nil
	}
	if len(r.Batches) == 1 {
		b := r.Batches[0]
		return b.Events[:len(b.Events):len(b.Events)]
	}
	out := make([]*mvccpb.Event, 0, r.EventCount())
	for _, b := range r.Batches {
		out = append(out, b.Events...)
	}
	return out
}

// AppendEnvelope appends the encoded WatchResponse without its events. To complete the message,
// append the Encoded bytes of each batch, in order.
func (r *Response) AppendEnvelope(dst []byte, h Header) []byte {
	size := uintSize(h.ClusterID) + uintSize(h.MemberID) + uintSize(uint64(r.Revision)) + uintSize(h.RaftTerm)
	dst = protowire.AppendTag(dst, 1, protowire.BytesType)
	dst = protowire.AppendVarint(dst, uint64(size))
	dst = appendUint(dst, 1, h.ClusterID)
	dst = appendUint(dst, 2, h.MemberID)
	dst = appendUint(dst, 3, uint64(r.Revision))
	dst = appendUint(dst, 4, h.RaftTerm)
	dst = appendUint(dst, 2, uint64(r.WatchID))
	dst = appendUint(dst, 3, protowire.EncodeBool(r.Created))
	dst = appendUint(dst, 4, protowire.EncodeBool(r.Canceled))
	dst = appendUint(dst, 5, uint64(r.CompactRevision))
	if r.CancelReason != "" {
		dst = protowire.AppendTag(dst, 6, protowire.BytesType)
		dst = protowire.AppendString(dst, r.CancelReason)
	}
	return appendUint(dst, 7, protowire.EncodeBool(r.Fragment))
}

func appendUint(dst []byte, field protowire.Number, v uint64) []byte {
	if v == 0 {
		return dst
	}
	return protowire.AppendVarint(protowire.AppendTag(dst, field, protowire.VarintType), v)
}

// uintSize returns the encoded size of a varint field whose field number is below 16.
func uintSize(v uint64) int {
	if v == 0 {
		return 0
	}
	return 1 + protowire.SizeVarint(v)
}

// envelopeSize is an upper estimate of a response's size without its events.
const envelopeSize = 96

// fragments sends a response, split into fragments below maxBytes if necessary. A single event may
// exceed the limit. All fragments except the last have Fragment set.
func (r *Response) fragments(maxBytes int, send func(*Response) error) error {
	total := envelopeSize
	for _, b := range r.Batches {
		total += len(b.Encoded())
	}
	if total < maxBytes || r.EventCount() < 2 {
		return send(r)
	}
	events := r.Events()
	for len(events) > 0 {
		n, size := 0, envelopeSize
		for n < len(events) {
			one := proto.Size(events[n])
			one += protowire.SizeTag(eventsField) + protowire.SizeVarint(uint64(one))
			if n > 0 && size+one >= maxBytes {
				break
			}
			size += one
			n++
		}
		part := *r
		part.Batches = []*Batch{{Events: events[:n:n], bytes: size}}
		events = events[n:]
		part.Fragment = len(events) > 0
		if err := send(&part); err != nil {
			return err
		}
	}
	return nil
}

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
