package health

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// routes tries the ways that clients' requests take from this member. It writes nothing, and its
// requests do not count as client traffic.
type routes struct {
	// shard returns the current descriptor of a shard, or nil.
	shard   func(id uint64) *kvdpb.Descriptor
	resolve func(ctx context.Context, revision int64, shards []uint64, answer func(shard.Resolved))
	lease   func(ctx context.Context, key []byte, call *kvdpb.LeaseCall) (*kvdpb.LeaseAnswer, bool, error)
	feed    func(ctx context.Context, r shard.Resolved) (member uint64, err error)
}

// try implements safety.Config.TryRoutes.
func (r routes) try(ctx context.Context, shards []uint64) (failed []*kvdpb.FailedRoute) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, id := range shards {
		for _, attempt := range []func(context.Context, *kvdpb.Descriptor) *kvdpb.FailedRoute{r.ownerAndFeed, r.leases} {
			wg.Go(func() {
				if failure := r.retry(ctx, id, attempt); failure != nil {
					mu.Lock()
					defer mu.Unlock()
					failed = append(failed, failure)
				}
			})
		}
	}
	wg.Wait()
	slices.SortFunc(failed, func(a, b *kvdpb.FailedRoute) int {
		return cmp.Or(cmp.Compare(a.Shard, b.Shard), cmp.Compare(a.Kind, b.Kind))
	})
	return failed
}

// retry repeats an attempt until it succeeds or ctx ends, as a client's request would during a
// handover. A shard that is being merged, or that this member does not know, cannot fail.
func (r routes) retry(
	ctx context.Context, id uint64, attempt func(context.Context, *kvdpb.Descriptor) *kvdpb.FailedRoute,
) (failure *kvdpb.FailedRoute) {
	for delay := timeutil.NewBackoff(firstRetry, handoverTimeout/5); ; {
		d := r.shard(id)
		if d == nil || d.Phase != kvdpb.Descriptor_LIVE || d.Merge != nil {
			return nil
		}
		if ctx.Err() != nil && failure != nil {
			return failure
		}
		// An attempt that the timeout has cut short says less than the previous one.
		if newer := attempt(ctx, d); newer == nil {
			return nil
		} else if failure == nil || ctx.Err() == nil {
			failure = newer
		}
		delay.Wait(ctx)
	}
}

// ownerAndFeed has the shard's owner take the steps of a linearizable read, and then checks that
// the shard's events arrive up to that point.
func (r routes) ownerAndFeed(ctx context.Context, d *kvdpb.Descriptor) *kvdpb.FailedRoute {
	var resolved shard.Resolved
	r.resolve(ctx, 1, []uint64{d.Shard}, func(answer shard.Resolved) { resolved = answer })
	if resolved.Revision == 0 {
		return &kvdpb.FailedRoute{Kind: kvdpb.FailedRoute_OWNER, Shard: d.Shard}
	}
	if source, err := r.feed(ctx, resolved); err != nil {
		return &kvdpb.FailedRoute{Kind: kvdpb.FailedRoute_FEED, Shard: d.Shard, Source: source}
	}
	return nil
}

// leases queries a lease, if the shard holds lease records. The lease need not exist.
func (r routes) leases(ctx context.Context, d *kvdpb.Descriptor) *kvdpb.FailedRoute {
	id, _ := keyspace.LeaseID(d.Start)
	key := keyspace.Lease(id)
	if !(keyspace.Span{Start: d.Start, End: d.End}).Contains(key) {
		return nil
	}
	_, _, err := r.lease(ctx, key, &kvdpb.LeaseCall{Step: &kvdpb.LeaseCall_Describe{Describe: id}})
	if code := status.Code(err); code == codes.OK || code == codes.NotFound {
		return nil
	}
	return &kvdpb.FailedRoute{Kind: kvdpb.FailedRoute_LEASES, Shard: d.Shard}
}

const (
	// failureReuse is how long probes share the result of a failed check.
	failureReuse = time.Second
	// A check that takes longer than quickCheck is slow. For slowCheckMemory after a slow check, a
	// probe waits only for quickCheck, and then uses that check's result.
	quickCheck      = 250 * time.Millisecond
	slowCheckMemory = time.Minute
)

// sharedCheck runs a check for probes, one run at a time. It keeps a check that is slow on all
// members from timing out all probes of a load balancer.
type sharedCheck struct {
	run func() error

	mu sync.Mutex
	// running is closed when the current run ends. It is nil between runs.
	running chan struct{}
	// started and finished count the runs.
	started, finished uint64
	// ended, slow and err describe the last run.
	ended time.Time
	slow  bool
	err   error
}

// check passes only on the result of a run that began after the call, or after a slow run. An
// earlier success proves nothing, even if it seems recent: the machine may have been suspended.
func (c *sharedCheck) check(ctx context.Context) error {
	c.mu.Lock()
	needed := c.started + 1
	c.mu.Unlock()
	for {
		running, impatient, err := c.start(needed)
		if running == nil {
			return err
		}
		var enough <-chan time.Time
		if impatient {
			enough = time.After(quickCheck)
		}
		select {
		case <-running:
		case <-enough:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// start returns the last result. Unless that is a recent failure or the result of the needed run,
// it also returns the current run, which it starts if necessary.
func (c *sharedCheck) start(needed uint64) (running <-chan struct{}, impatient bool, last error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	age := time.Since(c.ended)
	if c.finished >= needed || c.err != nil && age < failureReuse {
		return nil, false, c.err
	}
	if c.running == nil {
		c.running = make(chan struct{})
		c.started++
		go func() {
			began := time.Now()
			err := c.run()
			c.mu.Lock()
			defer c.mu.Unlock()
			close(c.running)
			c.running, c.finished = nil, c.started
			c.ended, c.slow, c.err = time.Now(), time.Since(began) > quickCheck, err
		}()
	}
	return c.running, c.slow && age < slowCheckMemory, c.err
}

// outdone is the check shard_routes of /readyz. It fails if a route fails on this member, and
// another member could serve its clients.
func (h *Health) outdone() error {
	if h.c.Placement.SequencerMember() == 0 {
		return nil // the check linearizable_read reports this
	}
	ctx := context.Background()                  // each step has its own timeout
	infos, _, _ := h.c.Router.ShardsBriefly(ctx) // fails only if there are no shards
	return h.Safety.Outdone(ctx, infos)
}
