package watch

// itemCost is the approximate size of a queued response without its events, in bytes. mergeCost is
// the corresponding overhead of each further batch that is merged into the response.
const (
	itemCost  = 128
	mergeCost = 16
	// mergeBytes and mergeEvents limit the size and the number of events of a response that is
	// built by merging queued batches.
	mergeBytes  = 256 << 10
	mergeEvents = 1000
	// keepItems is the largest capacity, in items, that a mostly empty send queue keeps for reuse.
	// A larger array is freed.
	keepItems = 1024
)

type itemKind uint8

const (
	itemEvents itemKind = iota
	itemCreated
	itemRefused
	itemCanceled
	itemCompacted
	itemProgress
)

// item is a response that waits to be sent.
type item struct {
	kind     itemKind
	fragment bool
	id       int64
	// revision is the revision in the response's header.
	revision  int64
	compacted int64
	reason    string
	batch     *Batch
	// more holds further batches of events that were merged into this response while it was queued.
	// They follow batch.
	more   []*Batch
	bytes  int
	events int
	cost   int64
}

// queue holds a stream's outgoing responses. Items have sequence numbers, starting at 1, so that
// new events can be merged into a watch's last item while it is still queued.
type queue struct {
	items []item
	// spare is the slice that the last call of take returned. The next call reuses its memory for
	// q.items.
	spare []item
	// first is the sequence number of items[0].
	first uint64
	// barrier is the sequence number of the last progress notification. New events must not be
	// merged into an item that precedes the notification, because the notification covers exactly
	// the events before it.
	barrier uint64
}

func (q *queue) empty() bool { return len(q.items) == 0 }

func (q *queue) push(it item) (seq uint64) {
	if q.first == 0 {
		q.first = 1
	}
	if it.batch != nil {
		it.bytes, it.events = it.batch.bytes, len(it.batch.Events)
	}
	q.items = append(q.items, it)
	seq = q.first + uint64(len(q.items)) - 1
	if it.kind == itemProgress {
		q.barrier = seq
	}
	return seq
}

// at returns the queued item with the given sequence number.
func (q *queue) at(seq uint64) *item { return &q.items[seq-q.first] }

// merge appends the events in b to the watch's last queued response, and sets that response's
// header revision. It returns false if that response has left the queue, precedes a progress
// notification or would become too large.
func (q *queue) merge(w *watcher, b *Batch, revision int64) bool {
	if w.tail < q.first || w.tail <= q.barrier || w.tail == 0 {
		return false
	}
	it := q.at(w.tail)
	if it.bytes+b.bytes > mergeBytes || it.events+len(b.Events) > mergeEvents {
		return false
	}
	it.more = append(it.more, b)
	it.bytes += b.bytes
	it.events += len(b.Events)
	it.revision = revision
	return true
}

// take empties the queue and returns its items, which are valid until the next call.
func (q *queue) take() []item {
	out := q.items
	q.first += uint64(len(out))
	q.items = q.spare[:0]
	q.spare = out
	if cap(out) > keepItems && len(out) < cap(out)/4 {
		// The slice grew during a burst and is now mostly empty. Do not reuse it, so that it is
		// freed once its responses are sent.
		q.spare = nil
	}
	return out
}

// drop discards all queued items, and returns the number of their events.
func (q *queue) drop() (events int64) {
	for i := range q.items {
		events += int64(q.items[i].events)
	}
	q.first += uint64(len(q.items))
	q.items, q.spare = nil, nil
	return events
}
