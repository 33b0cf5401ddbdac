package source

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/internal/timeutil"
)

// Revision holds the events of one revision of the source, or a part of them.
type Revision struct {
	Number int64
	// Events are in the order of the transaction. A key may be deleted, put and deleted again.
	Events []*mvccpb.Event
	// Begins and Ends mark the first and the last part of the revision. Both are true unless the
	// revision is too large to be buffered.
	Begins, Ends bool
}

// Batch holds the next changes of the source.
type Batch struct {
	// Revisions are in order. There may be none.
	Revisions []Revision
	// Reached is the revision up to which all changes have been delivered, including this batch. It
	// may exceed the last event's revision, because kvd skips some revision numbers, and because
	// some revisions change only keys outside the watched range.
	Reached int64
	// Current is the revision of the responding member when it sent the batch.
	Current int64
	// Connected is set in the first batch after each connect or reconnect of the watch stream. That
	// batch has no revisions. It warns the caller that the source may have been restored from a
	// backup since the previous batch.
	Connected bool
}

// skipsAfter reports whether the batch leaves out the revision that follows reached.
func (b *Batch) skipsAfter(reached int64) bool {
	if len(b.Revisions) == 0 {
		return b.Reached > reached
	}
	return b.Revisions[0].Number > reached+1
}

const (
	// partBytes is how much of one revision is buffered before it is delivered in parts.
	partBytes = 8 << 20
	// messageBytes is the maximum size of a watch response. After a larger response, the watch is
	// reopened with fragmentation enabled.
	messageBytes = 256 << 20
	// progressInterval is how often a progress notification is requested on an idle stream.
	progressInterval = 250 * time.Millisecond
	// silence is how long a watch stream may deliver nothing before it is reopened, possibly on
	// another member. silenceOfFragments is the same timeout for a stream with fragmentation
	// enabled, because etcd builds fragments slowly.
	silence            = 15 * time.Second
	silenceOfFragments = 15 * time.Minute
)

// Follow passes the changes after a revision to fn, once and in order, until ctx ends, fn fails, or
// the source returns a permanent error. If Follow returns in the middle of a revision, resume after
// the last complete one.
//
// Nothing is received while fn runs, and fn may keep the batch. The first batch, which may be
// empty, is delivered as soon as the source responds.
func (s *Source) Follow(ctx context.Context, after int64, fn func(context.Context, *Batch) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var learning sync.WaitGroup
	defer learning.Wait()
	defer cancel()
	f := &following{Source: s, place: assembler{reached: after, limit: partBytes}, fn: fn}
	f.consecutive = string(s.key) == "\x00" && string(s.end) == "\x00"
	learning.Go(func() { f.learnVersions(ctx) })
	for delay := Backoff(); ; {
		before := f.place.reached
		err := f.watch(ctx)
		var callers *callersError
		switch {
		case errors.As(err, &callers):
			return callers.err
		case errors.Is(err, errReopen):
			f.fragments = false
			continue
		case CodeOf(err) == codes.ResourceExhausted && !f.fragments:
			f.fragments = true
			continue
		case Permanent(err):
			return err
		}
		if f.place.reached > before {
			delay.Reset()
		}
		if err := s.retrier.Pause(ctx, "following changes", err, delay.Next()); err != nil {
			return err
		}
	}
}

// following is the state of one call of Follow.
type following struct {
	*Source
	place assembler
	fn    func(context.Context, *Batch) error
	// told is the last revision that was completely delivered to the caller. It is an atomic copy
	// of f.place.reached, so that other goroutines can read it.
	told atomic.Int64
	// exact is set if the source's version guarantees that a requested progress notification is
	// sent only after all earlier events.
	exact atomic.Bool
	// fragments enables watch fragmentation, which makes the source split large responses. That is
	// slow: etcd recomputes a fragment's size for each event that it adds, which takes minutes for
	// a delete of very many keys. The field is therefore set only after a response was too large,
	// and cleared once the stream has caught up.
	fragments bool
	// consecutive is set as long as every revision seems to have an event, as with all keys of an
	// etcd. A missing revision then shows that a proxy has lost events.
	consecutive bool
}

// callersError wraps an error of the caller's function, which is never retried.
type callersError struct{ err error }

func (e *callersError) Error() string { return e.err.Error() }

// watch delivers the changes from one stream until the stream fails.
func (f *following) watch(ctx context.Context) error {
	f.place.resume()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	largest, patient := f.messageBytes, silence
	if f.fragments {
		largest, patient = math.MaxInt32, silenceOfFragments
	}
	if f.cfg.Retained {
		ctx = reqctx.RequestRetained(ctx)
	}
	// Require a leader, so that a member without one ends the stream instead of staying silent.
	stream, err := etcdserverpb.NewWatchClient(f.conn()).
		Watch(clientv3.WithRequireLeader(ctx), grpc.MaxCallRecvMsgSize(largest))
	if err != nil {
		return err
	}
	open, err := openWatches(stream, &etcdserverpb.WatchCreateRequest{
		Key: f.key, RangeEnd: f.end, StartRevision: f.place.reached + 1, Fragment: f.fragments, ProgressNotify: true,
	})
	if err != nil {
		return err
	}
	var asking sync.WaitGroup
	defer asking.Wait()
	defer cancel(nil)
	f.told.Store(f.place.reached)
	asking.Go(func() { f.keepRequestingProgress(ctx, cancel, open, patient) })
	for start := f.place.reached; ; {
		before := f.place
		resp, err := open.next(before.reached)
		if err != nil {
			if cause := context.Cause(ctx); errors.Is(cause, errSilent) {
				return cause
			}
			return err
		}
		if err := f.same(resp.Header); err != nil {
			return err
		}
		batch, err := f.place.take(resp, f.exact.Load())
		if err != nil {
			return err
		}
		if batch == nil {
			continue
		}
		if f.consecutive && batch.skipsAfter(before.reached) {
			if before.reached > start { // only a new watch shows whether the revisions exist
				f.place = before
				return errReopen
			}
			f.consecutive = false
		}
		if f.consecutive {
			if err := open.spread(resp); err != nil {
				f.place = before
				return err
			}
		}
		f.told.Store(f.place.reached)
		open.heard.hold()
		if err := f.fn(ctx, batch); err != nil {
			return &callersError{err}
		}
		open.heard.beat()
		if f.fragments && batch.Reached >= batch.Current {
			return errReopen
		}
	}
}

var errSilent = errors.New("the source has stopped responding")

// pulse records when the watch stream last received a response, to detect a silent stream.
type pulse struct{ last atomic.Int64 }

func (p *pulse) beat() { p.last.Store(timeutil.MonoNow()) }

// hold suspends the watch stream's idle timeout until the next call of pulse.beat. It is used while
// Follow's callback runs, because nothing is read from the stream during that time.
func (p *pulse) hold() { p.last.Store(math.MaxInt64) }

func (p *pulse) silent() time.Duration {
	last := p.last.Load()
	if last == math.MaxInt64 {
		return 0
	}
	return timeutil.MonoSince(last)
}

// keepRequestingProgress requests progress notifications while the watch stream is idle. It cancels
// the stream if the source sends nothing for longer than the given timeout.
func (f *following) keepRequestingProgress(ctx context.Context, cancel context.CancelCauseFunc, open *watches, patient time.Duration) {
	heard := &open.heard
	ask := &etcdserverpb.WatchRequest{RequestUnion: &etcdserverpb.WatchRequest_ProgressRequest{ProgressRequest: &etcdserverpb.WatchProgressRequest{}}}
	for range timeutil.EveryAfter(ctx, cmp.Or(f.cfg.ProgressInterval, progressInterval)) {
		switch silent := heard.silent(); {
		case silent > patient:
			// A silent stream may still be healthy: etcd sends no progress notification to a watch
			// whose start revision is in the future. Cancel the stream only if the source is
			// unreachable, or has revisions that the stream has not delivered.
			attempt, end := context.WithTimeout(ctx, 5*time.Second)
			current, err := f.now(attempt)
			end()
			if err != nil || current > f.told.Load() && heard.silent() > patient {
				cancel(errSilent)
				return
			}
			heard.beat()
		case silent < progressInterval/2:
		case open.send(ask) != nil:
			return // the receiving goroutine gets the error
		}
	}
}

// learnVersions queries the version of each source member, and sets f.exact if all of them send
// progress notifications only after all earlier events. It keeps retrying members that are down.
func (f *following) learnVersions(ctx context.Context) {
	endpoints := f.cfg.Client.Endpoints()
	var exact atomic.Int64
	var asked sync.WaitGroup
	for _, endpoint := range endpoints {
		asked.Go(func() {
			for ctx.Err() == nil {
				attempt, cancel := context.WithTimeout(ctx, 5*time.Second)
				resp, err := f.cfg.Client.Status(attempt, endpoint)
				cancel()
				if err == nil {
					if exactSince(resp.Version) {
						exact.Add(1)
					}
					return
				}
				timeutil.Sleep(ctx, time.Second)
			}
		})
	}
	asked.Wait()
	f.exact.Store(exact.Load() == int64(len(endpoints)))
}

// exactSince reports whether an etcd version sends a requested progress notification only after all
// earlier events.
func exactSince(version string) bool {
	var major, minor, patch int
	if _, err := fmt.Sscanf(version, "%d.%d.%d", &major, &minor, &patch); err != nil || major != 3 {
		return false
	}
	return minor > 5 || minor == 5 && patch >= 8 || minor == 4 && patch >= 25
}
