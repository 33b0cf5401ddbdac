package proxy

import (
	"cmp"
	"context"
	"errors"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/procedure/migrate/internal/retry"
)

// watcher is one watch of a client, with the place that it has reached.
type watcher struct {
	// id is what the client calls it. Upstream it is one more, since 0 means there that the server
	// may choose.
	id      int64
	request *etcdserverpb.WatchCreateRequest
	// created: the client was told that the watch is there. canceled: it has asked for the end.
	created, canceled bool
	// next is the first revision that the client has not received completely.
	next int64
	// has counts the events from next on that the client has, because a fragment ended behind them.
	// came counts those that the current stream has sent: the client gets what is more.
	has, came int
}

// watching is one watch stream of a client. One goroutine, that of run, has all its state; others
// only carry messages to it and from it.
type watching struct {
	p      *Proxy
	client grpc.ServerStream
	// requests come from the client. The channel is closed when it has said all; failed has the
	// reason if it broke off.
	requests chan *etcdserverpb.WatchRequest
	failed   chan error

	watchers map[int64]*watcher
	chosen   int64
	// told counts the responses sent to the client.
	told int

	// Of the current stream upstream: what is still to be sent, and the watches whose creation was
	// sent, which the answers follow in order.
	outbox   []*etcdserverpb.WatchRequest
	awaiting []*watcher
	// asked is how many answers about progress the client waits for.
	asked int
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
	for pause := retry.Shortest; ; pause = min(2*pause, retry.Longest) {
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
			pause = retry.Shortest
			continue
		case !passing(err):
			return err
		}
		if w.told > before {
			pause = retry.Shortest
		}
		timer := time.NewTimer(pause)
		select {
		case <-timer.C:
		case <-ctx.Done():
			timer.Stop()
			return ctx.Err()
		}
	}
}

// clientError is the end of the client's own stream.
type clientError struct{ err error }

func (e *clientError) Error() string { return "the client's stream has ended" }

// passing reports whether a stream that ended with err may resume on another member. etcd's own
// errors go to the client.
func passing(err error) bool {
	if err == nil || errors.Is(err, io.EOF) {
		return true
	}
	return status.Code(err) == codes.Unavailable && !strings.HasPrefix(status.Convert(err).Message(), "etcdserver: ") ||
		retry.Is(err, rpctypes.ErrGRPCStopped) || retry.Is(err, rpctypes.ErrGRPCWatchCanceled)
}

// receive carries the client's requests.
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

// follow serves the stream from one side, until that side's stream ends or requests go elsewhere.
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
				return &clientError{nil}
			}
			if err := w.take(ctx, side, request); err != nil {
				return err
			}
		case response := <-responses:
			if err := w.answer(response); err != nil {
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

// resume asks another stream for all watches, from where they are.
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
	for range w.asked {
		w.outbox = append(w.outbox, progress)
	}
	return nil
}

// catchUp requests the progress of all watches from a fenced side. An idle watch would otherwise
// resume on the other side at a revision that is already compacted.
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

// take carries out a request of the client.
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
			// "From now on" has to have a number, or a stream that breaks before the first event
			// loses what came first.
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
		w.asked++
		w.outbox = append(w.outbox, progress)
	}
	return nil
}

// now is the revision behind the current one; 0 if the client may not read it, of which the server
// tells the client itself.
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

// answer hands a response to the client and notes how far it brings the watch.
func (w *watching) answer(response *etcdserverpb.WatchResponse) error {
	if response.Created {
		if len(w.awaiting) == 0 {
			return status.Error(codes.Internal, "kvd proxy: the server sent a response for an unknown watch")
		}
		watcher := w.awaiting[0]
		w.awaiting = w.awaiting[1:]
		if response.Canceled {
			if watcher.created {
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
			// A watch "from now on" begins behind the revision that its creation tells.
			response.Header.Revision = watcher.next - 1
		}
		return w.tell(response)
	}
	if response.WatchId < 0 {
		for _, watcher := range w.watchers {
			watcher.reach(response.Header.GetRevision())
		}
		if w.asked == 0 {
			return nil // the proxy itself has asked
		}
		w.asked--
		return w.tell(response)
	}
	response.WatchId--
	watcher := w.watchers[response.WatchId]
	if watcher == nil {
		return nil // it is canceled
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
		// Streams are cut in different places, so the client may have more than that.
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

// errElsewhere ends a stream with a watch that another side refuses, most likely because the user
// has to log in there. etcd's clients do so, and go on with their watches.
var errElsewhere = status.Error(codes.Unavailable,
	"kvd proxy: the watch has moved to a cluster that requires a new login: open it again")

func (w *watching) tell(response *etcdserverpb.WatchResponse) error {
	if err := w.client.SendMsg(response); err != nil {
		return &clientError{err}
	}
	w.told++
	return nil
}
