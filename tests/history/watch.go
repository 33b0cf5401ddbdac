package history

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// WatchRequest holds the parameters of a watch.
type WatchRequest struct {
	Key, End string // as in a range request; End "\x00" means all keys from Key on
	// Revision is the start revision. 0 means the revision after the one in the creation response.
	Revision                         int64
	PrevKV, ProgressNotify, Fragment bool
	NoPut, NoDelete                  bool
}

// WatchResponse is one response as the stock client returns it. Fragments are already reassembled,
// and reconnections are invisible.
type WatchResponse struct {
	Time                        int64
	Revision                    int64 // the revision in the response header
	CompactRevision             int64 `json:",omitempty"`
	Created, Canceled, Progress bool
	Events                      []*mvccpb.Event `json:",omitempty"`
	Error                       string          `json:",omitempty"`
}

// Watch is one watch of one client, with all its responses.
type Watch struct {
	Client  int
	Member  string
	Request WatchRequest
	// Call is the time at which the watch was requested.
	Call      int64
	Responses []WatchResponse
}

func (w *Watch) String() string {
	return fmt.Sprintf("watch of client %d on %s of [%q, %q) from %d", w.Client, w.Member, w.Request.Key, w.Request.End, w.Request.Revision)
}

// Until returns a truncated version of the watch. It drops the first response that has an event
// with a revision above rev, and all later responses.
func (w *Watch) Until(rev int64) *Watch {
	for i, r := range w.Responses {
		if n := len(r.Events); n > 0 && r.Events[n-1].Kv.ModRevision > rev {
			cut := *w
			cut.Responses = w.Responses[:i]
			return &cut
		}
	}
	return w
}

// start returns the first revision that the watch must deliver, and two flags.
//
// loose is true if the watch may also deliver the revision before that one. This happens if etcd's
// client reconnects before it has received an event: the client then resumes at the revision in the
// creation response, instead of after it.
//
// known is false if the first revision cannot be determined, because the request has no start
// revision and the server never confirmed the watch's creation.
func (w *Watch) start() (rev int64, loose, known bool) {
	if w.Request.Revision > 0 {
		return w.Request.Revision, false, true
	}
	for _, r := range w.Responses {
		if r.Created {
			return r.Revision + 1, true, true
		}
	}
	return 0, false, false
}

// wants reports whether an event matches the watch's key range and filters.
func (w *Watch) wants(e *mvccpb.Event) bool {
	if e.Type == mvccpb.Event_PUT && w.Request.NoPut || e.Type == mvccpb.Event_DELETE && w.Request.NoDelete {
		return false
	}
	return inSpan(e.Kv.Key, []byte(w.Request.Key), []byte(w.Request.End))
}

// LiveWatch is a watch that is still being recorded.
type LiveWatch struct {
	ctx    context.Context
	cancel context.CancelFunc

	mu struct {
		sync.Mutex
		watch    Watch
		position int64
		ended    bool
	}
}

// Watch opens a watch with a stock client and records it until it ends or is closed.
func (r *Recorder) Watch(ctx context.Context, cli *clientv3.Client, client int, member string, req WatchRequest) *LiveWatch {
	ctx, cancel := context.WithCancel(ctx)
	w := &LiveWatch{ctx: ctx, cancel: cancel}
	w.mu.watch = Watch{Client: client, Member: member, Request: req, Call: r.Now()}
	opts := []clientv3.OpOption{clientv3.WithCreatedNotify()}
	if req.End != "" {
		opts = append(opts, clientv3.WithRange(req.End))
	}
	if req.Revision > 0 {
		opts = append(opts, clientv3.WithRev(req.Revision))
	}
	for _, o := range []struct {
		on  bool
		opt clientv3.OpOption
	}{
		{req.PrevKV, clientv3.WithPrevKV()}, {req.ProgressNotify, clientv3.WithProgressNotify()}, {req.Fragment, clientv3.WithFragment()},
		{req.NoPut, clientv3.WithFilterPut()}, {req.NoDelete, clientv3.WithFilterDelete()},
	} {
		if o.on {
			opts = append(opts, o.opt)
		}
	}
	go func() {
		// Call cli.Watch in the background, because the call blocks until the member responds, and
		// the member may be down.
		for resp := range cli.Watch(ctx, req.Key, opts...) {
			w.add(r.Now(), resp)
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		w.mu.ended = true
	}()
	return w
}

func (w *LiveWatch) add(now int64, resp clientv3.WatchResponse) {
	out := WatchResponse{
		Time: now, Revision: resp.Header.Revision, CompactRevision: resp.CompactRevision,
		Created: resp.Created, Canceled: resp.Canceled, Progress: resp.IsProgressNotify(),
	}
	if err := resp.Err(); err != nil {
		out.Error = err.Error()
	}
	for _, e := range resp.Events {
		out.Events = append(out.Events, (*mvccpb.Event)(e))
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ctx.Err() != nil {
		return // the client has closed the watch
	}
	w.mu.watch.Responses = append(w.mu.watch.Responses, out)
	if n := len(out.Events); n > 0 {
		w.mu.position = max(w.mu.position, out.Events[n-1].Kv.ModRevision)
	} else if out.Progress {
		w.mu.position = max(w.mu.position, out.Revision)
	}
}

// Position returns the revision up to which the watch has delivered all events.
func (w *LiveWatch) Position() int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.mu.position
}

// Ended reports whether the watch's channel has been closed.
func (w *LiveWatch) Ended() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.mu.ended
}

// Snapshot returns a copy of what has been recorded so far.
func (w *LiveWatch) Snapshot() *Watch {
	w.mu.Lock()
	defer w.mu.Unlock()
	out := w.mu.watch
	out.Responses = slices.Clone(out.Responses)
	return &out
}

// Close cancels the watch. It does not wait, because the stock client releases a watch on an
// unreachable member only when that member returns.
func (w *LiveWatch) Close() { w.cancel() }
