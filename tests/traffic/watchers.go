package traffic

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/history"
)

// Watchers holds the recorded watches of a test run. Each connection has one watch of all keys,
// from which the [history.Log] of events is built. Other watches are opened and closed at random.
type Watchers struct {
	t          *Traffic
	key, end   string
	clients    []*clientv3.Client
	names      []string
	everything []*history.LiveWatch // one per client

	mu struct {
		sync.Mutex
		open map[*history.LiveWatch]struct{}
		done []*history.Watch
	}
}

// Watch opens one watch per client on the range [key, end). The range must contain every key whose
// requests are recorded in the history. The watches start at the store's first write.
func (t *Traffic) Watch(ctx context.Context, key, end string, clients []*clientv3.Client, names []string) *Watchers {
	w := &Watchers{t: t, key: key, end: end, clients: clients, names: names}
	w.mu.open = map[*history.LiveWatch]struct{}{}
	for i, cli := range clients {
		w.everything = append(w.everything, t.Recorder.Watch(ctx, cli, 100+i, names[i], history.WatchRequest{Key: key, End: end, Revision: 1, PrevKV: true}))
	}
	return w
}

// Position returns the highest revision that all the watches of the whole key range have reached.
func (w *Watchers) Position() int64 {
	least := w.everything[0].Position()
	for _, l := range w.everything[1:] {
		least = min(least, l.Position())
	}
	return least
}

// PositionOf returns the revision that the watch of the whole key range has reached on the named
// member.
func (w *Watchers) PositionOf(member string) int64 {
	return w.everything[slices.Index(w.names, member)].Position()
}

// Come keeps opening watches with random parameters until stop is closed. Whenever 20 watches are
// open, it closes one of them. The last watches stay open when it returns.
func (w *Watchers) Come(ctx context.Context, stop <-chan struct{}, rng *rand.Rand) {
	pace := time.NewTicker(150 * time.Millisecond)
	defer pace.Stop()
	for n := 0; ; n++ {
		select {
		case <-stop:
			return
		case <-pace.C:
		}
		w.askProgress(ctx)
		member := rng.IntN(len(w.clients))
		req := w.random(rng, w.t.Seen())
		w.mu.Lock()
		if len(w.mu.open) >= 20 {
			for old := range w.mu.open {
				old.Close()
				w.mu.done = append(w.mu.done, old.Snapshot())
				delete(w.mu.open, old)
				break
			}
		}
		w.mu.open[w.t.Recorder.Watch(ctx, w.clients[member], 200+n, w.names[member], req)] = struct{}{}
		w.mu.Unlock()
	}
}

// askProgress requests progress notifications on all watches of all clients.
func (w *Watchers) askProgress(ctx context.Context) {
	for _, cli := range w.clients {
		ctx, cancel := context.WithTimeout(ctx, 20*time.Millisecond)
		// A member that is down does not respond, which is not a failure of the watch.
		_ = cli.RequestProgress(ctx)
		cancel()
	}
}

func (w *Watchers) random(rng *rand.Rand, seen int64) history.WatchRequest {
	from := rng.IntN(Keys)
	req := history.WatchRequest{Key: Key(from), PrevKV: rng.IntN(2) == 0, ProgressNotify: rng.IntN(2) == 0, Fragment: rng.IntN(3) == 0}
	switch rng.IntN(4) {
	case 0: // one key
	case 1:
		req.Key, req.End = w.key, w.end
	default:
		req.End = Key(min(Keys, from+1+rng.IntN(15)))
	}
	switch rng.IntN(5) {
	case 0: // start at the current revision
	case 1:
		req.Revision = seen + 1 + rng.Int64N(30) // start at a future revision
	default:
		req.Revision = max(1, seen-rng.Int64N(400))
	}
	req.NoPut, req.NoDelete = rng.IntN(8) == 0, rng.IntN(8) == 0
	return req
}

// Snapshot returns copies of three groups of watches: those of the whole key range, the random
// watches that are closed, and the random watches that are still open.
func (w *Watchers) Snapshot() (all, done, open []*history.Watch) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, l := range w.everything {
		all = append(all, l.Snapshot())
	}
	for l := range w.mu.open {
		open = append(open, l.Snapshot())
	}
	return all, append(done, w.mu.done...), open
}

// CaughtUp returns an error that names a watch that has not delivered all writes.
func (w *Watchers) CaughtUp() error {
	operations := w.t.Recorder.Operations()
	var rev int64
	for _, op := range operations {
		if op.Response.Wrote() {
			rev = max(rev, op.Revision())
		}
	}
	for i, l := range w.everything {
		if l.Ended() {
			return fmt.Errorf("the watch of everything on %s was ended by the server", w.names[i])
		}
		if at := l.Position(); at < rev {
			return fmt.Errorf("the watch of everything on %s has come to %d, the store to %d", w.names[i], at, rev)
		}
	}
	all, _, open := w.Snapshot()
	log, err := history.NewLog(all)
	if err != nil {
		return err
	}
	ev := &history.Evidence{Log: log, Operations: operations, Complete: true}
	var errs []error
	for _, x := range append(all, open...) {
		if err := history.CheckWatch(ev, x); err != nil {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// Close closes all watches.
func (w *Watchers) Close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for l := range w.mu.open {
		l.Close()
	}
	for _, l := range w.everything {
		l.Close()
	}
}
