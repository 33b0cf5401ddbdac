package client

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// following is the state of one attempt to replicate the source's changes.
type following struct {
	c    *Replicator
	pipe *pipe
	// sub is the subrevision of the next event in the current revision.
	sub int64

	mu struct {
		sync.Mutex
		// leases holds the IDs of the standby's leases.
		leases map[int64]bool
		// gone maps each lease that expired or was revoked at the source to a source revision at
		// which all its keys had been deleted.
		gone map[int64]int64
	}
}

// follow replicates the changes after the standby's revision until an error occurs.
func (c *Replicator) follow(ctx context.Context) error {
	p, err := c.pipe(ctx)
	if err != nil {
		return err
	}
	defer p.cancel()
	f := &following{c: c, pipe: p}
	f.mu.leases, f.mu.gone = map[int64]bool{}, map[int64]int64{}
	there, err := c.leasesThere(ctx)
	if err != nil {
		return err
	}
	for _, id := range there {
		f.mu.leases[id] = true
	}
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return f.followLeases(ctx) })
	group.Go(func() error { return f.followUsers(ctx) })
	group.Go(func() error { return f.followCompactions(ctx) })
	group.Go(func() error { return c.cfg.Source.Follow(ctx, p.reached(), f.take) })
	group.Go(func() error {
		ended := make(chan error, 1)
		go func() { ended <- p.end() }()
		select {
		case err := <-ended:
			return err
		case <-ctx.Done():
			p.cancel()
			<-ended
			return context.Cause(ctx)
		}
	})
	return group.Wait()
}

// compactionsEvery is how often the source's compaction revision is sent to the standby.
const compactionsEvery = time.Minute

// followCompactions periodically sends the source's compaction revision to the standby, so that the
// standby can discard the same history.
func (f *following) followCompactions(ctx context.Context) error {
	for {
		if err := source.Sleep(ctx, compactionsEvery); err != nil {
			return err
		}
		revision, err := f.c.cfg.Source.Beginning(ctx)
		if err == nil && revision > 1 {
			err = f.pipe.send(&kvdpb.StandbyWrite{Compacted: revision})
		}
		if err != nil {
			return err
		}
	}
}

// followUsers copies the users and roles whenever they change.
func (f *following) followUsers(ctx context.Context) error {
	version := f.c.usersAt()
	err := f.c.cfg.Source.FollowAuth(ctx, usersEvery, version, f.c.cfg.Dir, func(users *etcdfile.Auth) error { return f.c.users(ctx, users) })
	if !errors.Is(err, source.ErrNoAuthRevision) {
		return err
	}
	// An etcd before 3.5 does not report changes to users and roles. kvctl copies them only once,
	// and a member at long intervals.
	for {
		began := time.Now()
		users, err := f.c.cfg.Source.Auth(ctx, f.c.cfg.Dir)
		if err == nil {
			err = f.c.users(ctx, users)
		}
		if err != nil || f.c.cfg.Member == nil {
			return err
		}
		if err := source.Sleep(ctx, max(time.Minute, blindUsersRest*time.Since(began))); err != nil {
			return err
		}
	}
}

// blindUsersRest is the pause after a download of users that may not have changed, as a multiple of
// the download's duration.
const blindUsersRest = 200

// take sends a batch of source changes to the standby. On the first batch of each watch stream, it
// first checks that the source has not lost writes that the standby has.
func (f *following) take(ctx context.Context, b *source.Batch) error {
	if b.Connected {
		if err := f.pipe.await(ctx, b.Reached); err != nil {
			return err
		}
		if err := f.c.checkHistory(ctx, b.Reached); err != nil {
			return err
		}
		f.c.connected.Store(true)
	}
	m := &kvdpb.StandbyWrite{}
	for i := range b.Revisions {
		r := &b.Revisions[i]
		if r.Begins {
			f.sub = 0
		}
		for _, e := range r.Events {
			m.Events = append(m.Events, eventOf(r.Number, f.sub, e))
			f.sub++
		}
	}
	if err := f.attach(ctx, m); err != nil {
		return err
	}
	m.Upto = b.Reached
	f.c.tell(Following, f.pipe.reached(), max(b.Current, b.Reached))
	return f.pipe.send(m)
}

func eventOf(revision, sub int64, e *mvccpb.Event) *kvdpb.HistoryEvent {
	h := &kvdpb.HistoryEvent{Revision: revision, Sub: sub, Key: e.Kv.Key, Deleted: e.Type == mvccpb.Event_DELETE}
	if !h.Deleted {
		h.Value, h.Create, h.Version, h.Lease = e.Kv.Value, e.Kv.CreateRevision, e.Kv.Version, e.Kv.Lease
	}
	return h
}

// attach finds the leases that the events in m refer to but that the standby lacks. It adds those
// leases to m, so that the standby grants them before it writes the events.
func (f *following) attach(ctx context.Context, m *kvdpb.StandbyWrite) error {
	var unknown []int64
	f.mu.Lock()
	for _, e := range m.Events {
		if e.Lease != 0 && !f.mu.leases[e.Lease] {
			f.mu.leases[e.Lease] = true
			unknown = append(unknown, e.Lease)
		}
	}
	f.mu.Unlock()
	if len(unknown) == 0 {
		return nil
	}
	leases, err := f.c.cfg.Source.LeasesOf(ctx, unknown...)
	m.Leases = leasesOf(leases)
	for _, id := range unknown {
		if _, live := slices.BinarySearchFunc(leases, id, func(l source.Lease, id int64) int { return cmp.Compare(l.ID, id) }); !live {
			m.Leases = append(m.Leases, &kvdpb.StandbyLease{Id: id, Ttl: endedTTL})
		}
	}
	return err
}
