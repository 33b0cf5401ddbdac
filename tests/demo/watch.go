package main

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/syncutil"
)

// seen is a watch event, reduced to its revision and the number of the put that caused it.
type seen struct {
	revision int64
	put      int32
}

// follower watches all keys through one member. If that member is killed, the stock client resumes
// the watch after the restart.
type follower struct {
	name  string
	model *model

	mu struct {
		sync.Mutex
		events []seen
		err    error
	}
	advanced chan struct{} // signals a new event or an error; capacity 1
}

// follow starts a watch of all the demo's keys at the given revision, and records its events until
// ctx ends.
func follow(ctx context.Context, name string, cli *clientv3.Client, m *model, from int64) *follower {
	f := &follower{name: name, model: m, advanced: make(chan struct{}, 1)}
	ch := cli.Watch(clientv3.WithRequireLeader(ctx), prefix, clientv3.WithPrefix(), clientv3.WithRev(from))
	// The server cancels a watch that requires a leader if there is no leader for a while. The
	// client library does not resume such a watch, so reopen it here.
	go func() {
		for {
			next, err := f.drain(ch, from)
			if ctx.Err() != nil {
				return
			}
			if err != nil {
				f.mu.Lock()
				f.mu.err = err
				f.mu.Unlock()
				f.signal()
				return
			}
			from = next
			ch = cli.Watch(clientv3.WithRequireLeader(ctx), prefix, clientv3.WithPrefix(), clientv3.WithRev(from))
		}
	}()
	return f
}

// drain records events until the watch ends, and returns the revision from which to resume.
func (f *follower) drain(ch clientv3.WatchChan, from int64) (int64, error) {
	for resp := range ch {
		if resp.CompactRevision != 0 {
			return 0, fmt.Errorf("history from revision %d was compacted to %d", from, resp.CompactRevision)
		}
		for _, ev := range resp.Events {
			if err := f.record(ev, from); err != nil {
				return 0, err
			}
			from = ev.Kv.ModRevision + 1
		}
		f.signal()
		if err := resp.Err(); err != nil && !errors.Is(err, rpctypes.ErrNoLeader) {
			return 0, fmt.Errorf("cancelled at revision %d: %w", from, err)
		}
	}
	return from, nil
}

// record adds an event, unless it is out of order or matches no put that was sent.
func (f *follower) record(ev *clientv3.Event, from int64) error {
	rev := ev.Kv.ModRevision
	if rev < from {
		return fmt.Errorf("revision %d after %d: out of order or twice", rev, from-1)
	}
	if ev.Type != mvccpb.Event_PUT {
		return fmt.Errorf("revision %d deletes %q, which nobody asked for", rev, ev.Kv.Key)
	}
	n, err := f.model.identify(string(ev.Kv.Key), string(ev.Kv.Value))
	if err != nil {
		return fmt.Errorf("revision %d: %w", rev, err)
	}
	f.mu.Lock()
	f.mu.events = append(f.mu.events, seen{rev, int32(n)})
	f.mu.Unlock()
	return nil
}

func (f *follower) signal() {
	syncutil.Wake(f.advanced)
}

// position returns the revision of the last event, the number of events, and the watch's error.
func (f *follower) position() (rev int64, count int, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if n := len(f.mu.events); n > 0 {
		rev, count = f.mu.events[n-1].revision, n
	}
	return rev, count, f.mu.err
}

// waitFor waits until the watch has reached revision rev.
func (f *follower) waitFor(ctx context.Context, rev int64) error {
	for {
		at, _, err := f.position()
		if err != nil {
			return fmt.Errorf("watch through %s: %w", f.name, err)
		}
		if at >= rev {
			return nil
		}
		select {
		case <-f.advanced:
		case <-ctx.Done():
			return fmt.Errorf("watch through %s is at revision %d, revision %d has not come: %w", f.name, at, rev, ctx.Err())
		}
	}
}

func (f *follower) list() []seen {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.events
}
