package load

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/syncutil"
)

var errStreamEnded = errors.New("the stream ended")

// event formats a put for comparison.
func event(key, value string) string { return key + "=" + value + "\n" }

// watch records the events of all keys of a Steady load.
type watch struct {
	name string
	// changed signals new entries in seen. done is closed when the watch has ended.
	changed, done chan struct{}

	mu struct {
		sync.Mutex
		seen []write
	}
}

// follow records events until ctx ends. It calls failed if the watch ends early, or if a revision
// is repeated, out of order or split over two responses.
func (w *watch) follow(ctx context.Context, cli *clientv3.Client, from int64, failed func(error)) {
	defer close(w.done)
	last := from - 1
	for resp := range cli.Watch(ctx, watchStart, clientv3.WithRange(watchEnd), clientv3.WithRev(from)) {
		if err := resp.Err(); err != nil {
			if ctx.Err() == nil {
				failed(err)
			}
			return
		}
		now := time.Now()
		var seen []write
		for i, ev := range resp.Events {
			line := event(string(ev.Kv.Key), string(ev.Kv.Value))
			if ev.Type != clientv3.EventTypePut {
				line = "deletion of " + line
			}
			switch r := ev.Kv.ModRevision; {
			case i > 0 && r == last:
				seen[len(seen)-1].events += line
				continue
			case r <= last:
				failed(fmt.Errorf("revision %d arrived after %d", r, last))
			}
			last = ev.Kv.ModRevision
			seen = append(seen, write{revision: last, events: line, at: now})
		}
		w.mu.Lock()
		w.mu.seen = append(w.mu.seen, seen...)
		w.mu.Unlock()
		syncutil.Wake(w.changed)
	}
	if ctx.Err() == nil {
		failed(errStreamEnded)
	}
}

// at waits until the watch has delivered more than i revisions, and returns the one with index i.
func (w *watch) at(ctx context.Context, i int) (write, error) {
	for {
		w.mu.Lock()
		if i < len(w.mu.seen) {
			defer w.mu.Unlock()
			return w.mu.seen[i], nil
		}
		w.mu.Unlock()
		select {
		case <-w.changed:
		case <-w.done:
			return write{}, errStreamEnded
		case <-ctx.Done():
			return write{}, ctx.Err()
		}
	}
}

// compare checks that the watch delivered the acknowledged writes in order. It returns the time
// from acknowledgment to event for each write, up to the first mismatch. Events that match no
// acknowledged write are an error if exclusive is set, and are skipped otherwise.
func (w *watch) compare(ctx context.Context, acked []write, exclusive bool) (lags []time.Duration, err error) {
	i := 0
	for _, a := range acked {
		seen, err := w.at(ctx, i)
		for !exclusive && err == nil && seen.revision < a.revision {
			i++
			seen, err = w.at(ctx, i)
		}
		switch {
		case err != nil:
			return lags, fmt.Errorf("revision %d is missing: %w", a.revision, err)
		case seen.revision < a.revision:
			return lags, fmt.Errorf("revision %d was never acknowledged: %q", seen.revision, seen.events)
		case seen.revision > a.revision:
			return lags, fmt.Errorf("revision %d is missing; the next was %d", a.revision, seen.revision)
		case seen.events != a.events:
			return lags, fmt.Errorf("revision %d has the events %q, want %q", a.revision, seen.events, a.events)
		}
		lags = append(lags, max(seen.at.Sub(a.at), 0))
		i++
	}
	return lags, nil
}
