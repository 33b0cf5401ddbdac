package replay

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/internal/reqctx"
)

// RunRollback keeps a stock etcd in sync with the kvd cluster that replaced it, so that a
// migration can be rolled back. Each kvd revision becomes one etcd transaction with the same
// revision number.
//
// Each transaction advances the etcd's revision by one, and no other client may write to the etcd.
// The etcd's revision therefore records the progress, and a later run on any machine resumes from
// there. Both clusters have the same history, so they also have the same create and mod revisions,
// versions, leases and lease IDs.
//
// Sending transactions one at a time would wait for a sync of etcd's log each time. etcd does not
// guarantee to execute requests in the order they were sent, so concurrent requests cannot simply
// carry one revision each. Instead, up to 16 revisions form a bundle, which is sent that many times
// concurrently. Each request contains all the revisions, plus compares on their keys that let etcd
// determine which revision is next. That revision is applied, whichever request arrives first. A
// request whose response was lost is sent again, and has no effect if the bundle is complete.
//
// A bundle ends before any revision for which no compare can tell whether it was applied. That
// happens if the revision only deletes a key that the same bundle created, and no other key shows
// the difference.
//
// For each revision number that kvd skipped, a filler key ([Scratch]) is written. This keeps the
// revision numbers equal. The filler key remains in etcd.
//
// Invariants:
//
//   - The etcd's history is a prefix of kvd's. A write that this run did not send shows as an
//     unexpected revision, or as a bundle that is complete too early. That bundle is verified.
//   - A stock etcd cannot accept only this process's writes. It is therefore opened only after the
//     operator has confirmed that no other client uses it. Proxies avoid it until Turn.
//   - If kvd has authentication enabled, a revision is sent only after the etcd has the users and
//     roles that kvd had at some time after that revision (rollback_users.go).
//   - The etcd's compaction revision follows kvd's (rollback_space.go).
//   - kvd's status shows a failure that stops or stalls the replication (rollback_report.go).
//
// The etcd must have kvd's history up to some revision. It is either the migration's source, whose
// fence RunRollback lifts, or an etcd restored from a kvd snapshot.
//
// Limitations:
//
//   - While RunRollback is not running, etcd expires leases on its own, which consumes revisions
//     that kvd has used for something else. That etcd can then no longer be used for a rollback,
//     and a new one must be restored from a kvd snapshot.
//   - Lease TTLs restart at the cutover.
//   - kvd's fence does not block writes that are already in flight, so Turn pauses writes for as
//     long as a request can take.
//   - A revision is replicated atomically, so it must fit into one request (rollback_step.go).

// Scratch is a filler key. It is written to the etcd once for each revision number that kvd
// skipped, which keeps the revisions of both clusters equal. It also marks a revision that no other
// key can prove.
const Scratch = "\x00kvd/skipped"

// RollbackConfig configures the replication from kvd to an etcd.
type RollbackConfig struct {
	// From is connected to the kvd cluster, with the root role.
	From *clientv3.Client
	// To is connected to the etcd. If authentication is enabled, its user needs the root role.
	To *clientv3.Client
	// MaxTxnOps is the etcd's --max-txn-ops; 0 means its default.
	MaxTxnOps int
	// OnProgress, if set, is called after each group of revisions has been sent to the etcd.
	OnProgress func(RollbackProgress)
	// OnTrouble, if set, is called for each failure that is retried. Calls may be concurrent.
	OnTrouble func(error)
	// Force takes over the etcd's fence and reservation even if they belong to another cluster.
	Force bool
	// ClientsMoved confirms that no other client uses the etcd. It is required until the etcd is
	// reserved for this cluster.
	ClientsMoved bool
	// AllowWeakerAuth leaves the etcd's users and roles as they are.
	AllowWeakerAuth bool
	// CertUser is the common name of To's client certificate, if it has one.
	CertUser string
	// Dir holds the temporary snapshots from which users are read. "" means the system's default.
	Dir string
}

// RollbackProgress reports how far the etcd has caught up.
type RollbackProgress struct {
	// Reached is the etcd's revision, and Current is kvd's.
	Reached int64 `json:"reached"`
	Current int64 `json:"current"`
	// Skipped counts the revision numbers that kvd skipped, and that this run filled by writing the
	// key Scratch to the etcd.
	Skipped int64 `json:"skipped"`
	// CaughtUp is set once the etcd is close enough for a cutover (fitsPause). Under steady writes,
	// Reached may never equal Current.
	CaughtUp bool `json:"-"`
}

// DivergedError means that the etcd's history differs from kvd's.
type DivergedError struct {
	Revision int64
	Reason   string
}

func (e *DivergedError) Error() string {
	return fmt.Sprintf(
		"the etcd has diverged from kvd at revision %d: %s; to be able to roll back, restore a new etcd from a snapshot of kvd",
		e.Revision, e.Reason)
}

type replicator struct {
	RollbackConfig
	retrier source.Retrier
	leases  *leaseMirror
	// from reads from kvd, and there from the destination etcd.
	from, there *source.Source
	// reached is the etcd's revision. skipped counts the dummy writes that advanced the etcd past
	// revision numbers that kvd never used. Only replicator.send changes them.
	reached atomic.Int64
	skipped int64
	// planned is the last revision that was added to the send queue. current is kvd's current
	// revision.
	planned int64
	current atomic.Int64
	queue   *sendQueue
	// partial collects a revision that arrives in parts.
	partial *step
	// usersMu guards the etcd's users and roles, and the version of kvd's that they match.
	usersMu     sync.Mutex
	etcdUsers   *etcdfile.Auth
	authVersion source.AuthVersion
	// reserved and isSource are as in fences. trouble is the last failure that was retried.
	reserved, isSource bool
	trouble            atomic.Pointer[string]
}

// errAhead means that the etcd's revision is higher than the last one that this run sent. Either an
// earlier run's requests arrived late, or another client writes to the etcd.
var errAhead = errors.New("the etcd is ahead of the expected revision")

// RunRollback replicates every revision from kvd to the etcd until ctx ends or it fails. It may be
// restarted at any time.
func RunRollback(ctx context.Context, cfg RollbackConfig) error {
	return newReplicator(cfg).replicate(reqctx.AcceptStale(ctx)) // Turn seals kvd while the replication runs
}

func newReplicator(cfg RollbackConfig) *replicator {
	c := &replicator{RollbackConfig: cfg}
	c.MaxTxnOps = cmp.Or(cfg.MaxTxnOps, defaultTxnOps)
	c.trouble.Store(new(""))
	c.OnTrouble = func(err error) {
		c.trouble.Store(new(err.Error()))
		if cfg.OnTrouble != nil {
			cfg.OnTrouble(err)
		}
	}
	c.retrier = source.Retrier{OnTrouble: c.OnTrouble}
	c.from = source.Open(source.Config{Client: cfg.From, Retained: true, OnTrouble: c.OnTrouble})
	c.there = source.Open(source.Config{Client: cfg.To, OnTrouble: c.OnTrouble})
	return c
}

func (c *replicator) replicate(ctx context.Context) error {
	for {
		// After errAhead, the next run reads the etcd's revision again.
		if err := c.run(ctx); !errors.Is(err, errAhead) {
			return c.stop(ctx, err)
		}
	}
}

func (c *replicator) run(ctx context.Context) error {
	// Check the fences first, because an etcd that has taken over would appear to have diverged.
	f, err := c.checkFences(ctx)
	if err != nil {
		return err
	}
	c.reserved, c.isSource = f.reserved, f.isSource
	if err := c.begin(ctx); err != nil {
		return err
	}
	_, err = c.checkAuth(ctx, source.AuthVersion{})
	if !f.reserved && !c.ClientsMoved {
		err = errors.Join(errUnconfirmed, err)
	}
	if err != nil {
		return err
	}
	c.planned, c.queue = c.reached.Load(), newSendQueue()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	running, runCtx := errgroup.WithContext(ctx)
	c.leases = newLeaseMirror(runCtx, c.from, c.To, &c.retrier)
	if err := c.reopen(runCtx); err != nil {
		return err
	}
	running.Go(func() error { return c.from.Follow(runCtx, c.planned, c.take) })
	for _, task := range []func(context.Context) error{c.leases.Follow, c.send, c.watchEtcd, c.keepSpace, c.keepReporting} {
		running.Go(func() error { return task(runCtx) })
	}
	return running.Wait()
}

// etcdRevision returns the etcd's revision. It fails if kvd has not reached that revision.
func (c *replicator) etcdRevision(ctx context.Context) (int64, error) {
	revision, err := c.there.Revision(ctx)
	if err != nil {
		return 0, fmt.Errorf("the etcd: %w", err)
	}
	current, err := c.from.Revision(ctx)
	if err == nil && revision > current {
		err = &DivergedError{revision, fmt.Sprintf("kvd is only at revision %d, so another client has written to the etcd, or it has expired a lease", current)}
	}
	return revision, err
}

// begin reads the etcd's revision, and checks its last changes and a sample of its keys against
// kvd's. They differ if the etcd has expired leases on its own.
func (c *replicator) begin(ctx context.Context) error {
	reached, err := c.etcdRevision(ctx)
	if err != nil {
		return err
	}
	c.reached.Store(reached)
	oldest, err := c.there.Beginning(ctx)
	if err == nil && oldest < reached {
		last := &step{number: reached}
		if last.events, err = eventsBetween(ctx, c.from, reached, reached); err == nil {
			err = c.verify(ctx, []*step{last})
		}
	}
	if err != nil {
		return err
	}
	return c.compare(ctx, reached)
}

// verify checks that the etcd has the events of consecutive steps, apart from those of Scratch.
func (c *replicator) verify(ctx context.Context, steps []*step) error {
	first, last := steps[0].number, steps[len(steps)-1].number
	got, err := eventsBetween(ctx, c.there, first, last)
	if _, ok := errors.AsType[*source.CompactedError](err); ok {
		return nil
	} else if err != nil {
		return err
	}
	var want []*mvccpb.Event
	for _, s := range steps {
		want = append(want, s.events...)
	}
	isScratch := func(e *mvccpb.Event) bool { return string(e.Kv.Key) == Scratch }
	got, want = slices.DeleteFunc(got, isScratch), slices.DeleteFunc(want, isScratch)
	for i := range min(len(got), len(want)) {
		if a, b := got[i].Kv, want[i].Kv; got[i].Type != want[i].Type || !bytes.Equal(a.Key, b.Key) || !bytes.Equal(a.Value, b.Value) {
			return &DivergedError{a.ModRevision, fmt.Sprintf("the etcd's change of key %.100q is not kvd's change of key %.100q", a.Key, b.Key)}
		}
	}
	if len(got) != len(want) {
		return &DivergedError{last, fmt.Sprintf("the etcd has %d changes since revision %d, but kvd has %d", len(got), first-1, len(want))}
	}
	return nil
}

// eventsBetween returns the events of the revisions from first to last, which must exist.
func eventsBetween(ctx context.Context, side *source.Source, first, last int64) (events []*mvccpb.Event, _ error) {
	err := side.Follow(ctx, first-1, func(_ context.Context, batch *source.Batch) error {
		for _, revision := range batch.Revisions {
			if revision.Number <= last {
				events = append(events, revision.Events...)
			}
		}
		if batch.Reached >= last {
			return errEnough
		}
		return nil
	})
	if errors.Is(err, errEnough) {
		return events, nil
	}
	return nil, err
}

// errEnough is returned by a callback to stop reading once the sample for a comparison is complete.
var errEnough = errors.New("enough")

// compare spot-checks that kvd and etcd have the same data. It compares the first page of keys in
// both clusters, at etcd's current revision.
func (c *replicator) compare(ctx context.Context, revision int64) error {
	var sides [2][]*mvccpb.KeyValue
	for i, side := range []*source.Source{c.from, c.there} {
		err := side.Keys(ctx, revision, nil, func(page []*mvccpb.KeyValue) error {
			for _, kv := range page {
				if string(kv.Key) != Scratch {
					sides[i] = append(sides[i], kv)
				}
			}
			return errEnough
		})
		if err != nil && !errors.Is(err, errEnough) {
			return err
		}
	}
	for i := range min(len(sides[0]), len(sides[1])) {
		if a, b := sides[0][i], sides[1][i]; string(a.Key) != string(b.Key) || a.ModRevision != b.ModRevision || a.Version != b.Version {
			return &DivergedError{revision, fmt.Sprintf("kvd has key %.100q at revision %d, but etcd has key %.100q at revision %d",
				a.Key, a.ModRevision, b.Key, b.ModRevision)}
		}
	}
	if (len(sides[0]) == 0) != (len(sides[1]) == 0) {
		return &DivergedError{revision, "one of the two clusters is empty"}
	}
	return nil
}

// maxRevisionBytes limits the events of one revision, which are held in memory.
const maxRevisionBytes = 1 << 30

// take converts a batch of kvd's changes to steps, one per revision, and queues them to be sent to
// the etcd.
func (c *replicator) take(ctx context.Context, batch *source.Batch) error {
	c.current.Store(max(batch.Current, batch.Reached))
	var events []*mvccpb.Event
	for _, revision := range batch.Revisions {
		events = append(events, revision.Events...)
	}
	if err := c.leases.ensureEvents(ctx, events); err != nil {
		return err
	}
	if err := c.copyUsers(ctx); err != nil {
		return err
	}
	for _, revision := range batch.Revisions {
		if revision.Begins {
			c.partial = &step{number: revision.Number}
		}
		next := c.partial
		next.events = append(next.events, revision.Events...)
		for _, event := range revision.Events {
			next.bytes += len(event.Kv.Key) + len(event.Kv.Value) + 64
		}
		if next.bytes > maxRevisionBytes {
			return &DivergedError{next.number, "that revision has more than 1 GiB of changes, which cannot be replicated"}
		}
		if !revision.Ends {
			continue
		}
		c.partial = nil
		next.finish()
		if err := c.fill(ctx, next.number-1); err != nil {
			return err
		}
		if err := c.plan(ctx, next); err != nil {
			return err
		}
	}
	// kvd may have skipped revision numbers after its last change. Write the filler key once for
	// each of those too, because a rollback needs etcd to reach the same revision as kvd.
	if err := c.fill(ctx, batch.Reached); err != nil {
		return err
	}
	return c.queue.put(ctx, nil)
}

// plan adds the next kvd revision to the queue of revisions to send to the etcd.
func (c *replicator) plan(ctx context.Context, next *step) error {
	c.planned = next.number
	return c.queue.put(ctx, next)
}

// fill queues one write of the filler key Scratch for each revision that kvd skipped, up to and
// including revision to.
func (c *replicator) fill(ctx context.Context, to int64) error {
	for c.planned < to {
		if err := c.plan(ctx, scratch(c.planned+1)); err != nil {
			return err
		}
	}
	return nil
}
