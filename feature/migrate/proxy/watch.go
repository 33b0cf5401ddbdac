package proxy

import (
	"cmp"
	"context"
	"errors"
	"io"
	"maps"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/feature/migrate/source"
)

// watcher is one watch of a client. It tracks which events the client has received, so that the
// watch can resume on another stream.
type watcher struct {
	// id is the client's watch ID. The server sees id+1, because 0 would ask it to choose an ID.
	id      int64
	request *etcdserverpb.WatchCreateRequest
	// created is set once the watch's creation response has been sent to the client. canceled is
	// set once the client has asked to cancel the watch.
	created, canceled bool
	// next is the first revision that the client has not received completely.
	next int64
	// These two counters prevent duplicate events when a server stream breaks within a fragmented
	// response. Both count only events at or after the revision w.next:
	//   - w.has counts the events that the client has received.
	//   - w.came counts the events that the current server stream has delivered.
	//
	// The proxy forwards an event only once w.came exceeds w.has.
	has, came int
	// unreported is the header of a progress notification that has advanced next, and that the
	// client has not received.
	unreported *etcdserverpb.ResponseHeader
}

// watching is one watch stream of a client. The goroutine that runs Proxy.watch owns its state;
// other goroutines only pass messages.
type watching struct {
	p      *Proxy
	client grpc.ServerStream
	// requests carries the client's requests, and is closed when its stream ends. failed then has
	// the error, if any.
	requests chan *etcdserverpb.WatchRequest
	failed   chan error

	watchers map[int64]*watcher
	chosen   int64
	// told counts the responses sent to the client.
	told int

	// outbox holds the requests to send on the current stream to the server. awaiting holds the
	// watches that are waiting for their creation response, in the order in which the server will
	// respond.
	outbox   []*etcdserverpb.WatchRequest
	awaiting []*watcher
	// progressRequests counts the client's unanswered progress requests.
	progressRequests int
}

// maxWaiting is how many of a client's requests are buffered before the proxy stops reading.
const maxWaiting = 1000

// watch serves one watch stream.
func (p *Proxy) watch(ctx context.Context, client grpc.ServerStream) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	w := &watching{
		p: p, client: client, watchers: map[int64]*watcher{},
		requests: make(chan *etcdserverpb.WatchRequest), failed: make(chan error, 1),
	}
	go w.receive(ctx)
	for delay := source.Backoff(); ; {
		side := p.routing.Load().side
		before := w.told
		err := w.follow(ctx, side)
		var gone *clientError
		switch {
		case errors.As(err, &gone):
			return gone.err
		case ctx.Err() != nil:
			return ctx.Err()
		case p.moved(side):
			delay.Reset()
			continue
		case !passing(err):
			w.reportProgress()
			return err
		}
		if w.told > before {
			delay.Reset()
		}
		if !delay.Wait(ctx) {
			return ctx.Err()
		}
	}
}

// clientError wraps an error that must end the client's watch stream. After such an error, the
// proxy does not resume the watches on a new server stream.
type clientError struct{ err error }

func (e *clientError) Error() string { return "the client's stream has ended" }

// passing reports whether err is a transient stream failure, after which the watches can resume on
// another member. Other errors from etcd are returned to the client.
func passing(err error) bool {
	if err == nil || errors.Is(err, io.EOF) {
		return true
	}
	return status.Code(err) == codes.Unavailable && !strings.HasPrefix(status.Convert(err).Message(), "etcdserver: ") ||
		source.IsError(err, rpctypes.ErrGRPCStopped) || source.IsError(err, rpctypes.ErrGRPCWatchCanceled)
}

// receive reads the client's requests into w.requests.
func (w *watching) receive(ctx context.Context) {
	defer close(w.requests)
	for {
		request := new(etcdserverpb.WatchRequest)
		if err := w.client.RecvMsg(request); err != nil {
			if !errors.Is(err, io.EOF) {
				w.failed <- err
			}
			return
		}
		select {
		case w.requests <- request:
		case <-ctx.Done():
			return
		}
	}
}

// follow serves the client's watches from the given cluster, until the stream to that cluster ends
// or the proxy switches to the other cluster.
func (w *watching) follow(ctx context.Context, side *side) error {
	ctx, cancel := w.p.whileAt(ctx, side)
	defer cancel()
	up, err := side.stream(ctx, watchMethod)
	if err != nil {
		return err
	}
	if err := w.resume(); err != nil {
		return err
	}
	send := make(chan *etcdserverpb.WatchRequest)
	responses := make(chan *etcdserverpb.WatchResponse)
	ended := make(chan error, 1)
	go func() {
		for {
			select {
			case request := <-send:
				if up.SendMsg(request) != nil {
					return // the receiving goroutine gets the error
				}
			case <-ctx.Done():
				return
			}
		}
	}()
	go func() {
		for {
			response := new(etcdserverpb.WatchResponse)
			if err := up.RecvMsg(response); err != nil {
				ended <- err
				return
			}
			select {
			case responses <- response:
			case <-ctx.Done():
				ended <- ctx.Err()
				return
			}
		}
	}()
	requests := w.requests
	where := w.p.routing.Load()
	w.catchUp(where, side)
	for {
		var out chan<- *etcdserverpb.WatchRequest
		var first *etcdserverpb.WatchRequest
		if len(w.outbox) > 0 {
			out, first = send, w.outbox[0]
		}
		in := requests
		if len(w.outbox) > maxWaiting {
			in = nil
		}
		select {
		case out <- first:
			w.outbox = w.outbox[1:]
		case request, ok := <-in:
			if !ok {
				select {
				case err := <-w.failed:
					return &clientError{err}
				default:
				}
				requests = nil // a client that has closed its side of the stream still receives events
				continue
			}
			if err := w.take(ctx, side, request); err != nil {
				return err
			}
		case response := <-responses:
			if err := w.respond(response); err != nil {
				return err
			}
		case <-where.over:
			where = w.p.routing.Load()
			w.catchUp(where, side)
		case err := <-ended:
			return err
		}
	}
}

// resume recreates all watches on a new server stream. Each starts at the first revision that the
// client has not fully received.
func (w *watching) resume() error {
	w.outbox, w.awaiting = nil, nil
	all := slices.SortedFunc(maps.Values(w.watchers), func(a, b *watcher) int { return cmp.Compare(a.id, b.id) })
	for _, watcher := range all {
		if watcher.canceled {
			delete(w.watchers, watcher.id)
			header := &etcdserverpb.ResponseHeader{Revision: max(0, watcher.next-1)}
			if err := w.tell(&etcdserverpb.WatchResponse{Header: header, WatchId: watcher.id, Canceled: true}); err != nil {
				return err
			}
			continue
		}
		watcher.came = 0
		w.create(watcher)
	}
	for range w.progressRequests {
		w.outbox = append(w.outbox, progress)
	}
	return nil
}

// catchUp requests a progress notification from a cluster that is fenced for a cutover. The
// notification advances the revision at which each watch will resume on the other cluster. Without
// it, an idle watch could resume at an old revision that is already compacted there.
func (w *watching) catchUp(where *routing, side *side) {
	if where.paused && where.side == side && len(w.watchers) > 0 {
		w.outbox = append(w.outbox, progress)
	}
}

var progress = &etcdserverpb.WatchRequest{
	RequestUnion: &etcdserverpb.WatchRequest_ProgressRequest{ProgressRequest: &etcdserverpb.WatchProgressRequest{}},
}

func (w *watching) create(watcher *watcher) {
	request := watcher.request
	w.outbox = append(w.outbox, &etcdserverpb.WatchRequest{RequestUnion: &etcdserverpb.WatchRequest_CreateRequest{
		CreateRequest: &etcdserverpb.WatchCreateRequest{
			Key: request.Key, RangeEnd: request.RangeEnd, StartRevision: watcher.next, ProgressNotify: request.ProgressNotify,
			Filters: request.Filters, PrevKv: request.PrevKv, WatchId: watcher.id + 1, Fragment: request.Fragment,
		},
	}})
	w.awaiting = append(w.awaiting, watcher)
}

// take handles a request of the client.
func (w *watching) take(ctx context.Context, side *side, request *etcdserverpb.WatchRequest) error {
	switch union := request.RequestUnion.(type) {
	case *etcdserverpb.WatchRequest_CreateRequest:
		if union.CreateRequest == nil {
			return nil
		}
		watcher := &watcher{id: union.CreateRequest.WatchId, request: union.CreateRequest, next: union.CreateRequest.StartRevision}
		if watcher.id == 0 {
			for w.watchers[w.chosen] != nil {
				w.chosen++
			}
			watcher.id = w.chosen
			w.chosen++
		} else if w.watchers[watcher.id] != nil || watcher.id < 0 {
			return w.tell(&etcdserverpb.WatchResponse{
				Header: &etcdserverpb.ResponseHeader{}, WatchId: -1, Created: true, Canceled: true,
				CancelReason: "mvcc: duplicate watch ID provided on the WatchStream",
			})
		}
		if watcher.next == 0 {
			// Give a watch without a start revision an explicit one. Otherwise it would miss events
			// if the server stream broke before the first event arrived.
			watcher.next = now(ctx, side, union.CreateRequest.Key)
		}
		w.watchers[watcher.id] = watcher
		w.create(watcher)
	case *etcdserverpb.WatchRequest_CancelRequest:
		if union.CancelRequest != nil {
			w.outbox = append(w.outbox, &etcdserverpb.WatchRequest{RequestUnion: &etcdserverpb.WatchRequest_CancelRequest{
				CancelRequest: &etcdserverpb.WatchCancelRequest{WatchId: union.CancelRequest.WatchId + 1},
			}})
			if watcher := w.watchers[union.CancelRequest.WatchId]; watcher != nil {
				watcher.canceled = true
			}
		}
	case *etcdserverpb.WatchRequest_ProgressRequest:
		w.progressRequests++
		w.outbox = append(w.outbox, progress)
	}
	return nil
}

// now returns the cluster's current revision plus one, which is where a new watch starts. It
// returns 0 if it cannot read the revision. A read that fails for lack of permission does no harm,
// because the server then rejects the client's watch too.
func now(ctx context.Context, side *side, key []byte) int64 {
	if len(key) == 0 {
		key = []byte{0}
	}
	resp := new(etcdserverpb.RangeResponse)
	err := side.forward.ActiveConnection().Invoke(ctx, "/etcdserverpb.KV/Range", &etcdserverpb.RangeRequest{Key: key, CountOnly: true}, resp, callOptions...)
	if err != nil {
		return 0
	}
	return resp.Header.GetRevision() + 1
}

// respond forwards a server's watch response to the client, without the events that the client
// already has. It also advances the revision at which the watch would resume.
func (w *watching) respond(response *etcdserverpb.WatchResponse) error {
	if response.Created {
		if len(w.awaiting) == 0 {
			return status.Error(codes.Internal, "kvd proxy: the server sent a response for an unknown watch")
		}
		watcher := w.awaiting[0]
		w.awaiting = w.awaiting[1:]
		if response.Canceled {
			if watcher.created {
				w.reportProgress()
				return &clientError{errElsewhere}
			}
			delete(w.watchers, watcher.id)
			return w.tell(response)
		}
		if watcher.created {
			return nil
		}
		watcher.created = true
		response.WatchId = watcher.id
		if watcher.request.StartRevision == 0 && watcher.next > 0 {
			// Set the header's revision to one below the watch's actual start revision. A client
			// that gave no start revision expects its watch to begin right after the header's
			// revision.
			response.Header.Revision = watcher.next - 1
		}
		return w.tell(response)
	}
	if response.WatchId < 0 {
		for _, watcher := range w.watchers {
			before := watcher.next
			watcher.reach(response.Header.GetRevision())
			if watcher.next > before && w.progressRequests == 0 {
				watcher.unreported = response.Header
			}
		}
		if w.progressRequests == 0 {
			return nil // catchUp requested this notification
		}
		w.progressRequests--
		return w.tell(response)
	}
	response.WatchId--
	watcher := w.watchers[response.WatchId]
	if watcher == nil {
		return nil // the watch was canceled
	}
	if response.Canceled {
		delete(w.watchers, watcher.id)
		return w.tell(response)
	}
	if len(response.Events) == 0 {
		watcher.reach(response.Header.GetRevision())
		return w.tell(response)
	}
	last := response.Events[len(response.Events)-1].Kv.ModRevision
	known := min(max(0, watcher.has-watcher.came), len(response.Events))
	watcher.came += len(response.Events)
	watcher.has = max(watcher.has, watcher.came)
	if !response.Fragment {
		// This response is not a fragment, so the watch can now resume after its last revision. The
		// client may already have some later events, from fragments of an earlier stream. Keep
		// their count, so that they are not forwarded twice.
		watcher.next, watcher.has, watcher.came = last+1, watcher.has-watcher.came, 0
	}
	if response.Events = response.Events[known:]; len(response.Events) == 0 {
		return nil
	}
	return w.tell(response)
}

// reach records that the client has all events up to a revision.
func (w *watcher) reach(revision int64) {
	if w.created && w.has == 0 {
		w.next = max(w.next, revision+1)
	}
}

// reportProgress sends the progress notifications that catchUp has obtained. A client resumes its
// own watches after the stream ends, and would otherwise ask for revisions that may be compacted.
func (w *watching) reportProgress() {
	for _, watcher := range w.watchers {
		// Later events or notifications have told the client more.
		if header := watcher.unreported; header != nil && header.Revision+1 == watcher.next && watcher.has == 0 {
			_ = w.tell(&etcdserverpb.WatchResponse{Header: header, WatchId: watcher.id}) // the stream ends anyway
		}
	}
}

// errElsewhere ends a client's watch stream if the new cluster rejects one of its watches after a
// cutover, usually because the auth token is not valid there. etcd's clients then log in again and
// resume their watches.
var errElsewhere = status.Error(codes.Unavailable,
	"kvd proxy: the watch has moved to a cluster that requires a new login: open it again")

func (w *watching) tell(response *etcdserverpb.WatchResponse) error {
	if err := w.client.SendMsg(response); err != nil {
		return &clientError{err}
	}
	w.told++
	return nil
}
