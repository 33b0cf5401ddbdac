package replay

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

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
// Requirements:
//
// The etcd must have kvd's history up to some revision. It is either the migration's source, whose
// fence RunRollback lifts, or an etcd restored from a kvd snapshot. No other client may write to
// it. Proxies avoid it automatically until Turn. Keep other clients away with network rules or
// authentication. RunRollback detects another client's write by an unexpected revision number, and
// stops with an error.
//
// Limitations:
//
//   - While RunRollback is not running, etcd expires leases on its own, which consumes revisions
//     that kvd has used for something else. That etcd can then no longer be used for a rollback,
//     and a new one must be restored from a kvd snapshot.
//   - Users and roles are not replicated back.
//   - Lease TTLs restart at the cutover.
//   - kvd's fence does not block writes that are already in flight, so Turn pauses writes for as
//     long as a request can take.
//   - A transaction is replicated atomically, so one that exceeds etcd's size limit is an error.

// Scratch is a filler key. It is written to the etcd once for each revision number that kvd
// skipped, which keeps the revisions of both clusters equal.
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
}

// RollbackProgress reports how far the etcd has caught up.
type RollbackProgress struct {
	// Reached is the etcd's revision, and Current is kvd's.
	Reached int64 `json:"reached"`
	Current int64 `json:"current"`
	// Skipped counts the revision numbers that kvd skipped, and that this run filled by writing the
	// key Scratch to the etcd.
	Skipped int64 `json:"skipped"`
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
	// revision numbers that kvd never used. Only the goroutine that runs replicator.send may access
	// these fields.
	reached int64
	skipped int64
	// planned is the last revision that was added to the send queue. current is kvd's current
	// revision.
	planned int64
	current atomic.Int64
	queue   *sendQueue
}

// errAhead means that the etcd's revision is higher than the last one that this run sent. Either an
// earlier run's requests arrived late, or another client writes to the etcd.
var errAhead = errors.New("the etcd is ahead of the expected revision")

// RunRollback replicates every revision from kvd to the etcd until ctx ends or it fails. It may be
// restarted at any time.
func RunRollback(ctx context.Context, cfg RollbackConfig) error {
	ctx = reqctx.AcceptStale(ctx) // Turn seals kvd while the replication runs
	cfg.MaxTxnOps = cmp.Or(cfg.MaxTxnOps, defaultTxnOps)
	for skipped := int64(0); ; {
		c := newReplicator(cfg)
		c.skipped = skipped
		err := c.run(ctx)
		if compacted, ok := errors.AsType[*source.CompactedError](err); ok {
			return fmt.Errorf("revision %d, which the etcd needs, is no longer in kvd's history; "+
				"to be able to roll back, restore a new etcd from a snapshot of kvd", compacted.Needed)
		}
		if !errors.Is(err, errAhead) {
			return err
		}
		skipped = c.skipped // the next run reads the etcd's revision again
	}
}

func newReplicator(cfg RollbackConfig) *replicator {
	return &replicator{
		RollbackConfig: cfg, queue: newSendQueue(), retrier: source.Retrier{OnTrouble: cfg.OnTrouble},
		from:  source.Open(source.Config{Client: cfg.From, Retained: true, OnTrouble: cfg.OnTrouble}),
		there: source.Open(source.Config{Client: cfg.To, OnTrouble: cfg.OnTrouble}),
	}
}

func (c *replicator) run(ctx context.Context) error {
	// Check the fences first, because an etcd that has taken over would appear to have diverged.
	if _, err := c.checkFences(ctx); err != nil {
		return err
	}
	if err := c.begin(ctx); err != nil {
		return err
	}
	c.planned = c.reached
	running, runCtx := errgroup.WithContext(ctx)
	c.leases = newLeaseMirror(runCtx, c.from, c.To, &c.retrier)
	if err := c.reopen(runCtx); err != nil {
		return err
	}
	running.Go(func() error { return c.leases.Follow(runCtx) })
	running.Go(func() error { return c.from.Follow(runCtx, c.planned, c.take) })
	running.Go(func() error { return c.send(runCtx) })
	running.Go(func() error { return c.watchReservation(runCtx) })
	return running.Wait()
}

// begin reads the etcd's revision, and checks samples of its data against kvd's.
func (c *replicator) begin(ctx context.Context) error {
	copied, err := c.there.State(ctx)
	if err != nil {
		return fmt.Errorf("the etcd: %w", err)
	}
	current, err := c.from.Revision(ctx)
	if err != nil {
		return err
	}
	if copied.Revision > current {
		return &DivergedError{copied.Revision, fmt.Sprintf("kvd is only at revision %d", current)}
	}
	c.reached = copied.Revision
	if err := c.compareLast(ctx, c.there); err != nil {
		return err
	}
	return c.compare(ctx, c.there)
}

// compareLast checks that the etcd's last revision has the same changes as kvd's. They differ if
// the etcd has expired leases on its own.
func (c *replicator) compareLast(ctx context.Context, there *source.Source) error {
	if c.reached <= 1 {
		return nil // there is no change, and an old etcd would not report that
	}
	var sides [2][]*mvccpb.Event
	for i, side := range []*source.Source{c.from, there} {
		err := side.Follow(ctx, c.reached-1, func(_ context.Context, batch *source.Batch) error {
			for _, revision := range batch.Revisions {
				if revision.Number == c.reached {
					sides[i] = revision.Events
				}
			}
			if len(batch.Revisions) > 0 || batch.Reached >= c.reached {
				return errEnough
			}
			return nil
		})
		if _, ok := errors.AsType[*source.CompactedError](err); ok && i == 1 {
			return nil // only the sample of keys can be compared
		}
		if !errors.Is(err, errEnough) {
			return err
		}
	}
	if len(sides[0]) == 0 && len(sides[1]) == 1 && string(sides[1][0].Kv.Key) == Scratch {
		return nil
	}
	if len(sides[0]) != len(sides[1]) {
		return &DivergedError{c.reached, fmt.Sprintf("etcd has %d changes at that revision, but kvd has %d",
			len(sides[1]), len(sides[0]))}
	}
	for i, want := range sides[0] {
		if got := sides[1][i]; got.Type != want.Type || string(got.Kv.Key) != string(want.Kv.Key) {
			return &DivergedError{c.reached, fmt.Sprintf("etcd changed key %q at that revision, but kvd changed key %q",
				got.Kv.Key, want.Kv.Key)}
		}
	}
	return nil
}

// errEnough is returned by a callback to stop reading once the sample for a comparison is complete.
var errEnough = errors.New("enough")

// compare spot-checks that kvd and etcd have the same data. It compares the first page of keys in
// both clusters, at etcd's current revision.
func (c *replicator) compare(ctx context.Context, there *source.Source) error {
	var sides [2][]*mvccpb.KeyValue
	for i, side := range []*source.Source{c.from, there} {
		err := side.Keys(ctx, c.reached, nil, func(page []*mvccpb.KeyValue) error {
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
			return &DivergedError{c.reached, fmt.Sprintf("kvd has key %q at revision %d, but etcd has key %q at revision %d",
				a.Key, a.ModRevision, b.Key, b.ModRevision)}
		}
	}
	if (len(sides[0]) == 0) != (len(sides[1]) == 0) {
		return &DivergedError{c.reached, "one of the two clusters is empty"}
	}
	return nil
}

// take converts a batch of kvd's changes to steps, one per revision, and queues them to be sent to
// the etcd.
func (c *replicator) take(ctx context.Context, batch *source.Batch) error {
	var kvs []*mvccpb.KeyValue
	for _, revision := range batch.Revisions {
		if !revision.Begins || !revision.Ends {
			return fmt.Errorf("revision %d is too large for a single etcd transaction", revision.Number)
		}
		for _, event := range revision.Events {
			kvs = append(kvs, event.Kv)
		}
	}
	if err := c.leases.Ensure(ctx, kvs...); err != nil {
		return err
	}
	c.current.Store(max(batch.Current, batch.Reached))
	for _, revision := range batch.Revisions {
		if err := c.fill(ctx, revision.Number-1); err != nil {
			return err
		}
		next := &step{number: revision.Number, events: revision.Events}
		for _, event := range revision.Events {
			next.bytes += len(event.Kv.Key) + len(event.Kv.Value) + 64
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

// many is the minimum number of events in a large revision. In such a revision, single-key deletes
// are merged into range deletes, to stay within etcd's request size limit.
const many = 1000

// ops converts a revision's events to operations. In a large revision, consecutive deletions become
// one range deletion if the etcd has no other keys in that range.
func (c *replicator) ops(ctx context.Context, events []*mvccpb.Event) ([]*etcdserverpb.RequestOp, error) {
	if len(events) < many {
		return eventOps(events, nil), nil
	}
	var puts []string
	for _, event := range events {
		if event.Type == mvccpb.Event_PUT {
			puts = append(puts, string(event.Kv.Key))
		}
	}
	slices.Sort(puts)
	var ops []*etcdserverpb.RequestOp
	for at := 0; at < len(events); {
		end := at + 1
		for events[at].Type == mvccpb.Event_DELETE && end < len(events) && events[end].Type == mvccpb.Event_DELETE &&
			bytes.Compare(events[end-1].Kv.Key, events[end].Kv.Key) < 0 {
			end++
		}
		run, err := c.deletions(ctx, events[at:end], puts)
		if err != nil {
			return nil, err
		}
		ops, at = append(ops, run...), end
	}
	return ops, nil
}

// deletions combines delete events, which must be sorted by key, into as few range deletes as it
// can. A range never covers another key that exists in etcd, or a key listed in the parameter
// "puts".
func (c *replicator) deletions(ctx context.Context, events []*mvccpb.Event, puts []string) ([]*etcdserverpb.RequestOp, error) {
	if len(events) == 1 {
		return eventOps(events, nil), nil
	}
	first, end := events[0].Kv.Key, append(bytes.Clone(events[len(events)-1].Kv.Key), 0)
	put, _ := slices.BinarySearch(puts, string(first))
	if put == len(puts) || puts[put] >= string(end) {
		span := source.Open(source.Config{Client: c.To, Key: first, RangeEnd: end})
		state, err := span.State(ctx)
		if err != nil {
			return nil, err
		}
		if state.Keys == int64(len(events)) {
			op := deleteOp(first)
			op.GetRequestDeleteRange().RangeEnd = end
			return []*etcdserverpb.RequestOp{op}, nil
		}
	}
	half := len(events) / 2
	left, err := c.deletions(ctx, events[:half], puts)
	if err != nil {
		return nil, err
	}
	right, err := c.deletions(ctx, events[half:], puts)
	return append(left, right...), err
}
