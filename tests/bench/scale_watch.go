package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// prefixWatches is the number of watches of all keys, as from three Kubernetes API servers.
const prefixWatches = 3

type timedRevision struct {
	revision int64
	at       time.Time
}

// prefixWatch records the events that one member delivers.
type prefixWatch struct {
	member string
	mu     struct {
		sync.Mutex
		events []timedRevision
		err    error
	}
}

func (w *prefixWatch) receive(ctx context.Context, client clientv3.Watcher, from int64) {
	for r := range client.Watch(ctx, keyPrefix, clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithRev(from)) {
		now := time.Now()
		w.mu.Lock()
		w.mu.err = cmp.Or(w.mu.err, r.Err())
		for _, e := range r.Events {
			w.mu.events = append(w.mu.events, timedRevision{e.Kv.ModRevision, now})
		}
		w.mu.Unlock()
	}
}

// verify waits until the watch has delivered every update, and adds the events' delays to delays.
func (w *prefixWatch) verify(ctx context.Context, updates []timedRevision, delays *histogram) error {
	return poll(ctx, 100*time.Millisecond, func() error {
		w.mu.Lock()
		defer w.mu.Unlock()
		matched, err := matchEvents(updates, w.mu.events)
		if err := errors.Join(w.mu.err, err); err != nil {
			return fmt.Errorf("watch on member %s: %w", w.member, err)
		}
		delays.merge(matched)
		return nil
	})
}

// matchEvents checks that the events are ordered and unique and include every update, and returns
// their delays. Further events are allowed, because a failed request may have been applied.
func matchEvents(updates, events []timedRevision) (*histogram, error) {
	for i := 1; i < len(events); i++ {
		if events[i].revision <= events[i-1].revision {
			return nil, fmt.Errorf("revision %d arrived after revision %d", events[i].revision, events[i-1].revision)
		}
	}
	delays := &histogram{}
	for _, u := range updates {
		i, found := slices.BinarySearchFunc(events, u, func(a, b timedRevision) int { return cmp.Compare(a.revision, b.revision) })
		if !found {
			return nil, fmt.Errorf("the event of revision %d is missing (%d later events arrived)", u.revision, len(events)-i)
		}
		delays.add(events[i].at.Sub(u.at))
	}
	return delays, nil
}
