package watch

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/internal/syncutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard/ownership"
)

// etcd's error messages, which clients see as cancel reasons.
var (
	errEmptyRange  = errors.New("mvcc: watcher range is empty")
	errDuplicateID = errors.New("mvcc: duplicate watch ID provided on the WatchStream")
)

// ErrStreamClosed is returned by the methods of a closed stream.
var ErrStreamClosed = errors.New("watch: stream is closed")

// Stream is one client's Watch call: any number of watches that share a send queue. The goroutine
// that handles the client's requests calls Batch, Create, Cancel and Progress. The sending
// goroutine calls Run.
type Stream struct {
	hub *Hub
	// stats points to the counters that this stream updates. Client streams (Hub.stats) are counted
	// separately from the streams that kvd itself uses (Hub.inner).
	stats *counters
	// budget is the tenant's memory budget. It is nil unless the stream belongs to a client of a
	// tenant.
	budget *memlimit.Budget
	// opened is when the stream was created.
	opened time.Time
	// batching is set during a call of [Stream.Batch], and shared is then the sequencer's response
	// that the requests share. Only the goroutine that handles requests changes them.
	batching bool
	shared   reading

	mu struct {
		sync.Mutex
		// client and user identify the stream's client in diagnostics. [Stream.Label] sets them.
		client, user string
		watchers     map[int64]*watcher
		nextID       int64
		out          queue
		// stalled holds the watchers that the full queue rejected. They resume once it has drained.
		stalled []*watcher
		// newest is the highest revision of any event queued on the stream.
		newest int64
		// progress is the revision that the response to a pending progress request must reach, or 0
		// if no request is pending. raised counts how often that revision was raised because a
		// watch had already received later events.
		progress int64
		raised   int
		closed   bool
	}
	// cost is the size of the items that are queued or being sent.
	cost atomic.Int64
	// paused is the task of a catch-up group that waits for the queue to shrink, or nil.
	paused atomic.Pointer[task]
	// progressPending is set while a progress notification is pending, for the stream or for one
	// watcher.
	progressPending atomic.Bool
	// response is the buffer that the sending goroutine reuses for every response.
	response Response
	// wakec wakes the goroutine that sends responses. drainedc wakes the goroutine that handles
	// requests, when it is blocked in waitForQueue.
	wakec, drainedc chan struct{}
	done            chan struct{}
}

// NewStream returns a new stream, which the caller must close.
func (h *Hub) NewStream() *Stream { return h.newStream(&h.stats) }

// NewInnerStream is like NewStream, but for watches that kvd itself uses. Stats and States do not
// report such streams.
func (h *Hub) NewInnerStream() *Stream { return h.newStream(&h.inner) }

func (h *Hub) newStream(stats *counters) *Stream {
	s := &Stream{hub: h, stats: stats, opened: time.Now(), wakec: make(chan struct{}, 1), drainedc: make(chan struct{}, 1), done: make(chan struct{})}
	if stats == &h.stats {
		s.budget = h.cfg.Memory
	}
	s.mu.watchers = map[int64]*watcher{}
	h.streams.Lock()
	defer h.streams.Unlock()
	h.streams.open[s] = struct{}{}
	stats.streams.Add(1)
	if h.ctx.Err() != nil {
		s.mu.closed = true
		close(s.done)
	}
	return s
}

// Create starts a watch. As in etcd, an invalid request is rejected by a response on the stream.
// Create returns an error only if the stream is closed, ctx ends, or the request was authorized
// under an outdated auth version (auth.Version of ctx). In the last case it returns
// ownership.ErrOldAuth without creating a watch, and the caller may authorize the request again.
//
// A watch that is created without a revision sees every write that starts after
// the response was sent.
func (s *Stream) Create(ctx context.Context, req *pb.WatchCreateRequest) error {
	return s.create(ctx, req, math.MaxInt64)
}

// CreatePast is like Create, but for watches that kvd itself uses. Such a watch may start below the
// compaction revision, at revision oldest or later, where the replicas still retain the history.
func (s *Stream) CreatePast(ctx context.Context, req *pb.WatchCreateRequest, oldest int64) error {
	s.stopSharing() // the caller may have waited for oldest
	return s.create(ctx, req, oldest)
}

func (s *Stream) create(ctx context.Context, req *pb.WatchCreateRequest, oldest int64) error {
	if err := s.waitForQueue(ctx); err != nil {
		return err
	}
	now, err := s.now(ctx)
	if err != nil {
		return err
	}
	if v := auth.Version(ctx); now.confirmed && v != now.auth && v != ownership.AuthExempt {
		// Either version may be the outdated one.
		s.stopSharing()
		return ownership.ErrOldAuth
	}
	if req.StartRevision < 0 {
		return s.refuse(now.revision, rpctypes.ErrCompacted.Error())
	}
	key := req.Key
	if len(key) == 0 {
		key = []byte{0}
	}
	span := keyspace.UserSpan(key, req.RangeEnd)
	if span.Empty() {
		return s.refuse(now.revision, errEmptyRange.Error())
	}
	w := &watcher{
		stream: s, span: span, start: req.StartRevision, mask: maskOf(req),
		fragment: req.Fragment, progress: req.ProgressNotify, quiet: true,
		next: req.StartRevision, born: now.revision,
	}
	if w.start == 0 {
		w.next = now.revision + 1
	}
	// Treat all revisions below w.next as already sent. Stream.deliver requires each event to be
	// above w.last, so it detects any event from before the watch's start revision.
	w.last = w.next - 1
	if err := s.chargeWatch(w); err != nil {
		return s.refuse(now.revision, status.Convert(err).Message())
	}
	if err := s.admit(w, req.WatchId, now.revision); err != nil {
		s.releaseWatch(w)
		if errors.Is(err, errDuplicateID) {
			return s.refuse(now.revision, err.Error())
		}
		return err
	}
	if w.start > 0 && w.start < min(now.compacted, oldest) {
		s.compact(w, now.compacted)
		return nil
	}
	s.hub.attach(w)
	return nil
}

func maskOf(req *pb.WatchCreateRequest) (mask uint8) {
	for _, f := range req.Filters {
		switch f {
		case pb.WatchCreateRequest_NOPUT:
			mask |= noPut
		case pb.WatchCreateRequest_NODELETE:
			mask |= noDelete
		}
	}
	if req.PrevKv {
		mask |= withPrev
	}
	return mask
}

// admit assigns the watch's ID and queues the "created" response.
func (s *Stream) admit(w *watcher, id, revision int64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed {
		return ErrStreamClosed
	}
	if id == clientv3.AutoWatchID {
		for s.mu.watchers[s.mu.nextID] != nil {
			s.mu.nextID++
		}
		id = s.mu.nextID
		s.mu.nextID++
	} else if s.mu.watchers[id] != nil {
		return errDuplicateID
	}
	w.id = id
	s.mu.watchers[id] = w
	if w.start == 0 {
		// A client that watches from "now" may take the revision of the "created" response as its
		// resume revision. Record it, so that no progress notification reports a lower revision.
		s.mu.newest = max(s.mu.newest, revision)
	}
	s.stats.watchers.Add(1)
	s.enqueueLocked(item{kind: itemCreated, id: id, revision: revision})
	return nil
}

// refuse queues the response that rejects a create request.
func (s *Stream) refuse(revision int64, reason string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed {
		return ErrStreamClosed
	}
	s.enqueueLocked(item{kind: itemRefused, id: InvalidWatchID, revision: revision, reason: reason})
	return nil
}

// Refuse rejects a create request that the caller has denied, for example for lack of permission.
func (s *Stream) Refuse(ctx context.Context, reason string) error {
	s.stopSharing() // a denial may have waited for the sequencer
	if err := s.waitForQueue(ctx); err != nil {
		return err
	}
	return s.refuse(s.hub.seen.Load(), reason)
}

// Cancel ends a watch. As in etcd, an unknown ID is ignored.
func (s *Stream) Cancel(ctx context.Context, id int64) error {
	if err := s.waitForQueue(ctx); err != nil {
		return err
	}
	return s.cancel(id, "")
}

// cancel ends a watch and notifies the client. reason is empty if the client requested it.
func (s *Stream) cancel(id int64, reason string) error {
	s.mu.Lock()
	if s.mu.closed {
		s.mu.Unlock()
		return ErrStreamClosed
	}
	w := s.mu.watchers[id]
	if w == nil {
		s.mu.Unlock()
		return nil
	}
	w.canceled.Store(true)
	delete(s.mu.watchers, id)
	s.releaseWatch(w)
	if !w.compacted {
		s.stats.watchers.Add(-1)
	}
	s.enqueueLocked(item{kind: itemCanceled, id: id, revision: max(s.hub.seen.Load(), w.last), reason: reason})
	s.dropStalledLocked(w)
	s.mu.Unlock()
	s.hub.detach(w)
	s.checkProgress()
	return nil
}

// compact cancels a watch whose next events have been compacted.
func (s *Stream) compact(w *watcher, compacted int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if w.canceled.Swap(true) || s.mu.closed {
		return
	}
	w.compacted = true
	s.stats.watchers.Add(-1)
	s.enqueueLocked(item{kind: itemCompacted, id: w.id, revision: max(s.hub.seen.Load(), w.last), compacted: compacted})
}

// Close ends the stream and all its watches. It may be called twice.
func (s *Stream) Close() {
	s.mu.Lock()
	if s.mu.closed {
		s.mu.Unlock()
		return
	}
	s.mu.closed = true
	close(s.done)
	ws := make([]*watcher, 0, len(s.mu.watchers))
	for _, w := range s.mu.watchers {
		if !w.compacted {
			s.stats.watchers.Add(-1)
		}
		w.canceled.Store(true)
		s.releaseWatch(w)
		ws = append(ws, w)
	}
	clear(s.mu.watchers)
	s.stats.slow.Add(-int64(len(s.mu.stalled)))
	s.mu.stalled = nil
	for i := range s.mu.out.items {
		s.releaseQueued(&s.mu.out.items[i])
	}
	s.stats.pending.Add(-s.mu.out.drop())
	s.mu.Unlock()
	for _, w := range ws {
		s.hub.detach(w)
	}
	h := s.hub
	h.streams.Lock()
	defer h.streams.Unlock()
	delete(h.streams.open, s)
	s.stats.streams.Add(-1)
}

// limitLocked returns the size limit of the send queue in bytes. The limit applies to live events
// if the argument is true, and to catch-up events otherwise. It grows with the number of watches,
// so that one event that matches every watch of the stream still fits.
func (s *Stream) limitLocked(live bool) int64 {
	limit := int64(s.hub.cfg.StreamBytes) + int64(len(s.mu.watchers))*itemCost
	if !live {
		// Catch-up events get only half of the queue, so that they do not starve live events.
		return limit / 2
	}
	return limit
}

// acceptsHistory reports whether the queue has capacity for catch-up events.
func (s *Stream) acceptsHistory() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.cost.Load() < s.limitLocked(false) && s.hasMemory(nil)
}

// deliver queues the events in b for the watchers ws, which all watch the same span. b holds all
// their events up to revision upto. deliver returns the watchers that were rejected because the
// send queue was full. Those watchers received none of the events.
func (s *Stream) deliver(ws []*watcher, b *batches, upto int64, live bool) (refused []*watcher) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed {
		return nil
	}
	limit := s.limitLocked(live)
	var shared *Batch
	for _, w := range ws {
		if w.canceled.Load() {
			continue
		}
		batch := b.of(w.mask)
		if batch == nil {
			continue
		}
		if s.cost.Load() >= limit || (batch != shared && !s.hasMemory(batch)) {
			refused = append(refused, w)
			continue
		}
		if invariants.Enabled {
			w.checkBatch(batch)
		}
		if batch.first <= w.last {
			s.hub.fail(fmt.Errorf("watch %d over %v would go back from revision %d to %d", w.id, w.span, w.last, batch.first))
		}
		// Choose the revision for the response header. As in etcd, a response with live events
		// reports the revision of its last event. A response with past events reports the revision
		// up to which the watch has caught up. Unlike etcd, kvd guarantees that the watch has been
		// sent all events up to the header revision.
		revision := batch.last
		if !live || revision <= w.born {
			revision = upto
		}
		w.last, w.quiet = revision, false
		s.mu.newest = max(s.mu.newest, revision)
		// The bytes of a batch that several watches of the stream share count once.
		bytes := int64(batch.bytes)
		if batch == shared {
			bytes = 0
		}
		shared = batch
		s.stats.pending.Add(int64(len(batch.Events)))
		if s.mu.out.merge(w, batch, revision) {
			s.chargeQueued(batch, mergeCost)
			s.cost.Add(bytes + mergeCost)
			s.mu.out.at(w.tail).cost += bytes + mergeCost
			continue
		}
		w.tail = s.enqueueLocked(item{kind: itemEvents, id: w.id, fragment: w.fragment, revision: revision, batch: batch, cost: bytes})
	}
	return refused
}

// enqueueLocked adds an item to the queue and wakes the sender.
func (s *Stream) enqueueLocked(it item) (seq uint64) {
	s.chargeQueued(it.batch, itemCost)
	it.cost += itemCost
	s.cost.Add(it.cost)
	wasEmpty := s.mu.out.empty()
	seq = s.mu.out.push(it)
	if wasEmpty {
		s.signal()
	}
	return seq
}

func (s *Stream) signal() { syncutil.Wake(s.wakec) }

// Recheck cancels the watches of the stream that the client is no longer permitted to have. It
// calls permit with each watch's key and range end, in etcd's form. If permit returns an error, the
// watch is canceled with that error as the reason.
func (s *Stream) Recheck(permit func(key, rangeEnd []byte) error) {
	type judged struct {
		id   int64
		span keyspace.Span
	}
	s.mu.Lock()
	all := make([]judged, 0, len(s.mu.watchers))
	for id, w := range s.mu.watchers {
		if !w.compacted {
			all = append(all, judged{id, w.span})
		}
	}
	s.mu.Unlock()
	for _, w := range all {
		if err := permit(rangeOf(w.span)); err != nil {
			// A closed stream has no watches, so the error can be ignored.
			_ = s.cancel(w.id, err.Error())
		}
	}
}

// rangeOf converts a span to an equivalent etcd-style key and range end.
func rangeOf(span keyspace.Span) (key, rangeEnd []byte) {
	key, _ = keyspace.UserKey(span.Start)
	if len(key) == 0 {
		// The span starts at the beginning of the key space. Use "\x00", the smallest key that a
		// client can name.
		key = []byte{0}
	}
	if span.IsKey() {
		return key, nil
	}
	end, ok := keyspace.UserKey(span.End)
	if !ok {
		end = []byte{0}
	}
	return key, end
}
