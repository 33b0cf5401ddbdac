package source

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/kvd-io/kvd/internal/monotime"
	"github.com/kvd-io/kvd/internal/pause"
	"github.com/kvd-io/kvd/internal/procedure/migrate/internal/retry"
	"github.com/kvd-io/kvd/internal/retained"
	"github.com/kvd-io/kvd/internal/tick"
)

// Revision is one revision of the source, which is one transaction there, or a part of it.
type Revision struct {
	Number int64
	// Events are in the order of the transaction. Each has another key.
	Events []*mvccpb.Event
	// Begins and Ends tell that these are the first and the last events of the revision. Both are
	// true but for transactions that are too large to be held in memory as a whole.
	Begins, Ends bool
}

// Batch is what came next.
type Batch struct {
	// Revisions are in order. There may be none.
	Revisions []Revision
	// Reached is the revision up to which all is handed over with this batch. It may be larger than
	// the last one that had a change: kvd skips numbers, and changes of other keys take some.
	Reached int64
	// Current is the revision that the answering member had when it sent this.
	Current int64
	// Connected marks the first batch of each stream, which has no revisions. The source may have
	// been restored from a backup since the previous batch.
	Connected bool
}

const (
	// partBytes is how much of one revision is held until its end is known.
	partBytes = 8 << 20
	// messageBytes is how large a message may be before the source is asked for fragments.
	messageBytes = 256 << 20
	// askInterval is how often a silent source is asked up to where there is nothing.
	askInterval = 250 * time.Millisecond
	// silence is how long a source may say nothing at all before its stream is opened again,
	// perhaps at another member. Where it makes fragments it may take long for each.
	silence            = 15 * time.Second
	silenceOfFragments = 15 * time.Minute
)

// Follow hands over what changed after a revision, until ctx ends, fn fails, or the source cannot
// go on. All changes are handed over once, in order. A revision that was begun and not ended when
// Follow returned comes again as a whole after the last one that was ended.
//
// While fn runs nothing more is received. The batch is fn's to keep. The first one, which may have
// nothing, comes as soon as the source answers.
func (s *Source) Follow(ctx context.Context, after int64, fn func(context.Context, *Batch) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var learning sync.WaitGroup
	defer learning.Wait()
	defer cancel()
	f := &following{Source: s, place: assembler{reached: after, limit: partBytes}, fn: fn}
	learning.Go(func() { f.learnVersions(ctx) })
	for pause := retry.Shortest; ; pause = min(2*pause, retry.Longest) {
		before := f.place.reached
		err := f.watch(ctx)
		var callers *callersError
		switch {
		case errors.As(err, &callers):
			return callers.err
		case errors.Is(err, errCaughtUp):
			f.fragments = false
			continue
		case retry.CodeOf(err) == codes.ResourceExhausted && !f.fragments:
			f.fragments = true
			continue
		case retry.Permanent(err):
			return err
		}
		if f.place.reached > before {
			pause = retry.Shortest
		}
		if err := s.retrier.Pause(ctx, "following changes", err, pause); err != nil {
			return err
		}
	}
}

// following is one call of Follow.
type following struct {
	*Source
	place assembler
	fn    func(context.Context, *Batch) error
	// told mirrors place.reached for other goroutines.
	told atomic.Int64
	// exact reports whether progress that was asked for is never ahead of events.
	exact atomic.Bool
	// fragments asks the source to cut messages. etcd measures a fragment again for each event that
	// it adds, which takes minutes for a deletion of very many keys. So it is done only after a
	// message was too large to be taken as a whole, until all is caught up.
	fragments bool
}

// errCaughtUp ends a stream of fragments that are not needed any more.
var errCaughtUp = errors.New("all is caught up")

// callersError is what the caller's function returned.
type callersError struct{ err error }

func (e *callersError) Error() string { return e.err.Error() }

// watch follows over one stream until that breaks.
func (f *following) watch(ctx context.Context) error {
	f.place.resume()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	largest, patient := f.messageBytes, silence
	if f.fragments {
		largest, patient = math.MaxInt32, silenceOfFragments
	}
	if f.cfg.Retained {
		ctx = retained.Request(ctx)
	}
	// A member without a leader ends the stream instead of staying silent.
	stream, err := etcdserverpb.NewWatchClient(f.cfg.Client.ActiveConnection()).
		Watch(clientv3.WithRequireLeader(ctx), grpc.MaxCallRecvMsgSize(largest))
	if err != nil {
		return err
	}
	if err := stream.Send(&etcdserverpb.WatchRequest{RequestUnion: &etcdserverpb.WatchRequest_CreateRequest{
		CreateRequest: &etcdserverpb.WatchCreateRequest{
			Key: f.key, RangeEnd: f.end, StartRevision: f.place.reached + 1, Fragment: f.fragments, ProgressNotify: true,
		},
	}}); err != nil {
		return streamError(stream, err)
	}
	var heard pulse
	heard.beat()
	var asking sync.WaitGroup
	defer asking.Wait()
	defer cancel(nil)
	f.told.Store(f.place.reached)
	asking.Go(func() { f.keepAsking(ctx, cancel, stream, &heard, patient) })
	for {
		resp, err := stream.Recv()
		if err != nil {
			if cause := context.Cause(ctx); errors.Is(cause, errSilent) {
				return cause
			}
			return err
		}
		heard.beat()
		if err := f.same(resp.Header); err != nil {
			return err
		}
		batch, err := f.place.take(resp, f.exact.Load())
		if err != nil {
			return err
		}
		f.told.Store(f.place.reached)
		if batch == nil {
			continue
		}
		heard.hold()
		if err := f.fn(ctx, batch); err != nil {
			return &callersError{err}
		}
		heard.beat()
		if f.fragments && batch.Reached >= batch.Current {
			return errCaughtUp
		}
	}
}

// streamError is why a stream ended. Sending only says that it did.
func streamError(stream etcdserverpb.Watch_WatchClient, err error) error {
	if !errors.Is(err, io.EOF) {
		return err
	}
	for {
		if _, err := stream.Recv(); err != nil {
			return err
		}
	}
}

var errSilent = errors.New("the source has stopped responding")

// pulse knows when something was heard last.
type pulse struct{ last atomic.Int64 }

func (p *pulse) beat() { p.last.Store(monotime.Now()) }

// hold suspends the silence timer until the next beat, because the caller is busy and not
// receiving.
func (p *pulse) hold() { p.last.Store(math.MaxInt64) }

func (p *pulse) silent() time.Duration {
	last := p.last.Load()
	if last == math.MaxInt64 {
		return 0
	}
	return monotime.Since(last)
}

// keepAsking asks for progress while nothing else comes, and cancels when there is no answer
// either.
func (f *following) keepAsking(
	ctx context.Context, cancel context.CancelCauseFunc, stream etcdserverpb.Watch_WatchClient, heard *pulse, patient time.Duration,
) {
	ask := &etcdserverpb.WatchRequest{RequestUnion: &etcdserverpb.WatchRequest_ProgressRequest{ProgressRequest: &etcdserverpb.WatchProgressRequest{}}}
	for range tick.After(ctx, askInterval) {
		switch silent := heard.silent(); {
		case silent > patient:
			// etcd reports no progress for a watch that starts after its current revision.
			attempt, end := context.WithTimeout(ctx, 5*time.Second)
			current, err := f.now(attempt)
			end()
			if err != nil || current > f.told.Load() && heard.silent() > patient {
				cancel(errSilent)
				return
			}
			heard.beat()
		case silent < askInterval/2:
		case stream.Send(ask) != nil:
			return // the receiving goroutine gets the error
		}
	}
}

// learnVersions finds out whether progress that was asked for can be believed on all members. A
// member that is down is asked again.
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
				pause.For(ctx, time.Second)
			}
		})
	}
	asked.Wait()
	f.exact.Store(exact.Load() == int64(len(endpoints)))
}

// exactSince reports whether a version of etcd sends progress that was asked for only behind all
// events up to it.
func exactSince(version string) bool {
	var major, minor, patch int
	if _, err := fmt.Sscanf(version, "%d.%d.%d", &major, &minor, &patch); err != nil || major != 3 {
		return false
	}
	return minor > 5 || minor == 5 && patch >= 8 || minor == 4 && patch >= 25
}
