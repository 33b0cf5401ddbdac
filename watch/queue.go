package watch

// itemCost is the approximate size of an item without its events, in bytes. mergeCost is the same
// for a batch that is merged into an item.
const (
	itemCost  = 128
	mergeCost = 16
	// mergeBytes and mergeEvents bound what is merged into one response.
	mergeBytes  = 256 << 10
	mergeEvents = 1000
	// keepItems is the largest capacity that a mostly empty queue retains.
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
	// revision of the header.
	revision  int64
	compacted int64
	reason    string
	batch     *Batch
	// more holds the batches that were merged in after batch.
	more   []*Batch
	bytes  int
	events int
	cost   int64
}

// queue holds a stream's outgoing responses. Items have sequence numbers, starting at 1, so that
// new events can be merged into a watch's last item while it is still queued.
type queue struct {
	items []item
	// spare is the array that was sent last, kept for reuse.
	spare []item
	// first is the number of items[0].
	first uint64
	// barrier is the number of the last progress notification. Events must not be merged across it,
	// because it covers exactly the events before it.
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

// at returns a queued item by its number.
func (q *queue) at(seq uint64) *item { return &q.items[seq-q.first] }

// merge adds a batch to the watch's last item, and sets its header revision. It returns false if
// that item has left the queue, precedes a progress notification or would become too large.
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
		// After a burst, free the large array once it is sent.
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
