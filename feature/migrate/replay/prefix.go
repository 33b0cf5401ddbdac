package replay

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/feature/migrate/source"
)

// CopyPrefix copies the keys under one prefix from a live cluster to another cluster,
// optionally under a different prefix, and keeps the copy in sync.
//
// Guarantees:
//
//   - Each change is applied exactly once and in order, despite lost connections and crashes.
//     Progress is stored in the destination and updated in the same transaction as the copied keys,
//     so a later run on any machine resumes from there.
//   - Only one process copies at a time. When another process takes over a copy, the first one
//     stops.
//   - A transaction at the source is applied atomically at the destination. While the copy is
//     catching up, consecutive transactions may be combined. A transaction is split only if it
//     exceeds the destination's size limit.
//   - Leases are copied with their IDs and TTLs, and stay alive for as long as they do at the
//     source.
//   - If changes cannot be replayed, both sides are compared and only the differences are written.
//     This happens when the source has compacted the needed history, or when the destination has
//     expired leases while no copy was running.
//
// The destination assigns its own revisions and versions.

// CopyConfig configures a copy. If authentication is enabled, both clients' users need the root
// role.
type CopyConfig struct {
	From, To *clientv3.Client
	// Prefix selects the source's keys, and ToPrefix replaces it in the destination. An empty
	// Prefix selects all keys.
	Prefix, ToPrefix string
	// Once makes CopyPrefix return when the destination has caught up to the revision that the
	// source had when CopyPrefix started.
	Once bool
	// Finish is like Once, but also deletes the copy's stored progress, so that the copy cannot be
	// resumed.
	Finish bool
	// MaxTxnOps is the destination's --max-txn-ops; 0 means its default.
	MaxTxnOps int
	// OnProgress, if set, is called with the copy's current progress as the copy advances.
	OnProgress func(CopyProgress)
	// OnTrouble, if set, is called for each failure that is retried. Calls may be concurrent.
	OnTrouble func(error)
}

// CopyProgress is the progress of a copy.
type CopyProgress struct {
	// Copying is true during the initial copy. Keys is then the total number of keys to copy, and
	// Done is the number processed so far.
	Copying    bool  `json:"copying"`
	Done, Keys int64 `json:",omitempty"`
	// Reached is the source's last revision that is completely copied, and Current is its current
	// revision.
	Reached int64 `json:"reached"`
	Current int64 `json:"current"`
	// Changes counts the events that this run has written.
	Changes int64 `json:"changes"`
}

// NotEmptyError means that the destination of a new copy already has keys under the prefix.
type NotEmptyError struct {
	Prefix string
	Keys   int64
}

func (e *NotEmptyError) Error() string {
	return fmt.Sprintf(
		"the destination has %d keys with the prefix %q, which the copy would overwrite: delete them, or choose another prefix",
		e.Keys, e.Prefix)
}

const (
	defaultTxnOps = 128
	// txnBytes is the approximate size limit of a transaction. etcd accepts 1.5 MiB by default.
	txnBytes = 1 << 20
	// joinedOps limits the operations of a transaction that combines several keys or revisions.
	joinedOps = 100
	// maxOps is the maximum number of operations per transaction when a large source revision is
	// split.
	maxOps = 4000
)

type copier struct {
	CopyConfig
	src, dst *source.Source
	retrier  source.Retrier
	// leases mirrors the source's leases in the destination. It is nil if the source and the
	// destination are the same cluster.
	leases *leaseMirror
	same   bool
	run    string

	place place
	// modified is the mod revision of the destination key that stores the copy's progress (the
	// checkpoint).
	modified int64
	goal     int64
	progress CopyProgress
	pending  pending
	// seen counts the events received so far for the source revision that is being copied.
	seen int
}

// errDone stops a copy with CopyConfig.Once or CopyConfig.Finish set, when it has reached the
// revision that the source had at the start.
var errDone = errors.New("all is copied")

// CopyPrefix copies until ctx ends, a permanent error occurs, or a copy with Once or Finish is
// complete. It resumes an earlier run's copy.
func CopyPrefix(ctx context.Context, cfg CopyConfig) error {
	cfg.MaxTxnOps = cmp.Or(cfg.MaxTxnOps, defaultTxnOps)
	c := &copier{CopyConfig: cfg, run: newRun(), retrier: source.Retrier{OnTrouble: cfg.OnTrouble}}
	if err := c.begin(ctx); err != nil {
		return err
	}
	running, runCtx := errgroup.WithContext(ctx)
	if !c.same {
		c.leases = newLeaseMirror(runCtx, c.src, c.To, &c.retrier)
		running.Go(func() error { return c.leases.Follow(runCtx) })
	}
	running.Go(func() error { return c.copy(runCtx) })
	err := running.Wait()
	if !errors.Is(err, errDone) {
		return err
	}
	if cfg.Finish {
		return c.forget(ctx)
	}
	return nil
}

func (c *copier) kv() etcdserverpb.KVClient {
	return etcdserverpb.NewKVClient(c.To.ActiveConnection())
}

// begin checks both clusters, and loads or creates the checkpoint.
func (c *copier) begin(ctx context.Context) (err error) {
	span := func(client *clientv3.Client, prefix string) (*source.Source, *source.State, error) {
		s := source.Open(source.Config{Client: client, Key: []byte(prefix), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(prefix)),
			OnTrouble: c.OnTrouble})
		state, err := s.State(ctx)
		return s, state, err
	}
	var from, to *source.State
	if c.src, from, err = span(c.From, c.Prefix); err != nil {
		return fmt.Errorf("the source: %w", err)
	}
	if c.dst, to, err = span(c.To, c.ToPrefix); err != nil {
		return fmt.Errorf("the destination: %w", err)
	}
	if c.same = from.ClusterID == to.ClusterID; c.same && overlap(c.Prefix, c.ToPrefix) {
		return fmt.Errorf(
			"source and destination are the same cluster, and the prefixes %q and %q overlap: choose prefixes that do not overlap",
			c.Prefix, c.ToPrefix)
	}
	c.goal = from.Revision
	c.place = place{Source: fmt.Sprintf("%x", from.ClusterID), Prefix: []byte(c.Prefix), To: []byte(c.ToPrefix)}
	known, err := c.read(ctx)
	if err != nil {
		return err
	}
	if known {
		return c.lookForEnded(ctx)
	}
	if to.Keys > 0 {
		return &NotEmptyError{c.ToPrefix, to.Keys}
	}
	next := c.place
	next.Revision, next.Copying = from.Revision, true
	return c.commit(ctx, nil, next)
}

// lookForEnded makes the copy compare all keys again if a lease exists at the source but not in the
// destination. Such a lease may have expired in the destination while the copy was stopped. The
// destination would then have deleted the lease's keys.
func (c *copier) lookForEnded(ctx context.Context) error {
	if c.same || c.place.Copying {
		return nil
	}
	living, err := c.src.LeaseIDs(ctx)
	if err != nil {
		return err
	}
	there, err := c.dst.LeaseIDs(ctx)
	if err != nil {
		return err
	}
	for _, id := range living {
		if !slices.Contains(there, id) {
			return c.again(ctx)
		}
	}
	return nil
}

// again makes the copy start over. It resets the stored progress (checkpoint), so that all keys are
// compared with the source's keys at its current revision.
func (c *copier) again(ctx context.Context) error {
	revision, err := c.src.Revision(ctx)
	if err != nil {
		return err
	}
	next := c.place
	next.Revision, next.Copying, next.After, next.Part = revision, true, nil, 0
	return c.commit(ctx, nil, next)
}

// overlap reports whether one prefix begins with the other.
func overlap(a, b string) bool {
	return strings.HasPrefix(a, b) || strings.HasPrefix(b, a)
}

// copy completes the initial copy and then follows the changes. If the source has compacted changes
// that are still needed, it compares all keys again.
func (c *copier) copy(ctx context.Context) error {
	for {
		var err error
		if c.place.Copying {
			err = c.copyKeys(ctx)
		}
		if err == nil {
			c.pending = pending{}
			err = c.src.Follow(ctx, c.place.Revision, c.take)
		}
		var compacted *source.CompactedError
		if !errors.As(err, &compacted) {
			return err
		}
		if err := c.again(ctx); err != nil {
			return err
		}
	}
}

// renamed returns the destination's key for a key of the source.
func (c *copier) renamed(key []byte) []byte {
	return append([]byte(c.ToPrefix), key[len(c.Prefix):]...)
}

// copyKeys runs the initial copy. Page by page, it makes the destination's keys match the source's
// keys at the revision c.place.Revision.
func (c *copier) copyKeys(ctx context.Context) error {
	state, err := c.src.State(ctx)
	if err != nil {
		return err
	}
	c.progress.Copying, c.progress.Keys, c.progress.Current = true, state.Keys, state.Revision
	there := &reader{from: c.dst, after: nil}
	if len(c.place.After) > 0 {
		there.after = c.renamed(c.place.After)
	}
	defer there.close()
	there.start(ctx)
	err = c.src.Keys(ctx, c.place.Revision, c.place.After, func(page []*mvccpb.KeyValue) error {
		if c.leases != nil {
			if err := c.leases.Ensure(ctx, page...); err != nil {
				return err
			}
		}
		return c.merge(ctx, there, page)
	})
	if err != nil {
		return err
	}
	// Delete the destination's remaining keys, because the source does not have them.
	for {
		old, err := there.peek(ctx)
		if err != nil {
			return err
		}
		if old == nil {
			break
		}
		there.next()
		if err := c.add(ctx, c.pending.after, old.Key, deleteOp(old.Key)); err != nil {
			return err
		}
	}
	next := c.place
	next.Copying, next.After = false, nil
	if err := c.commit(ctx, c.pending.take(), next); err != nil {
		return err
	}
	c.progress.Copying, c.progress.Reached = false, c.place.Revision
	c.tell()
	return nil
}

// merge compares a page of source keys with the destination's keys, and writes the puts and deletes
// that make the destination match.
func (c *copier) merge(ctx context.Context, there *reader, page []*mvccpb.KeyValue) error {
	for _, kv := range page {
		if bytes.HasPrefix(kv.Key, []byte(hidden)) {
			continue
		}
		key := c.renamed(kv.Key)
		for {
			old, err := there.peek(ctx)
			if err != nil {
				return err
			}
			order := 1
			if old != nil {
				order = bytes.Compare(old.Key, key)
			}
			if order < 0 {
				there.next()
				if err := c.add(ctx, c.pending.after, old.Key, deleteOp(old.Key)); err != nil {
					return err
				}
				continue
			}
			if order == 0 {
				there.next()
				if bytes.Equal(old.Value, kv.Value) && old.Lease == kv.Lease {
					c.pending.after = kv.Key
					break
				}
			}
			if err := c.add(ctx, kv.Key, key, putOp(key, kv.Value, kv.Lease)); err != nil {
				return err
			}
			break
		}
	}
	c.progress.Done += int64(len(page))
	c.tell()
	return nil
}

// add appends an operation to the pending transaction. If that transaction is full, add commits it
// first and starts a new one. after is the source key at which the copy can resume once op is
// applied.
func (c *copier) add(ctx context.Context, after, key []byte, op *etcdserverpb.RequestOp) error {
	if !c.pending.fits(op, c.joined()) {
		next := c.place
		next.After = c.pending.after
		if err := c.commit(ctx, c.pending.take(), next); err != nil {
			return err
		}
	}
	c.pending.add(key, op)
	c.pending.after = after
	c.progress.Changes++
	return nil
}

// take writes a batch of changes to the destination.
func (c *copier) take(ctx context.Context, batch *source.Batch) error {
	for _, revision := range batch.Revisions {
		if err := c.apply(ctx, revision); err != nil {
			return err
		}
	}
	if err := c.flush(ctx); err != nil {
		return err
	}
	c.progress.Reached, c.progress.Current = batch.Reached, max(batch.Current, batch.Reached)
	c.tell()
	if c.leases != nil {
		if err := c.leases.Reached(ctx, batch.Reached); err != nil {
			return err
		}
	}
	if (c.Once || c.Finish) && batch.Reached >= c.goal {
		return errDone
	}
	return nil
}

// apply adds the changes of one source revision to the pending transaction for the destination. A
// revision that does not fit is written separately, in one or more transactions.
func (c *copier) apply(ctx context.Context, revision source.Revision) error {
	if revision.Begins {
		c.seen = 0
	}
	var events []*mvccpb.Event
	var places []int // each event's position in its revision
	last := lastEvents(revision.Events)
	for _, event := range revision.Events {
		// Skip the events that an earlier run has written, and those that a later event replaces.
		if c.seen++; c.seen > c.place.Part && event == last[string(event.Kv.Key)] && !bytes.HasPrefix(event.Kv.Key, []byte(hidden)) {
			events, places = append(events, event), append(places, c.seen)
		}
	}
	if c.leases != nil {
		if err := c.leases.ensureEvents(ctx, events); err != nil {
			return err
		}
	}
	ops := eventOps(events, c.renamed)
	c.progress.Changes += int64(len(ops))
	if whole := revision.Begins && revision.Ends && c.place.Part == 0; whole && c.pending.takesAll(ops, c.joined()) {
		for _, op := range ops {
			c.pending.add(keyOf(op), op)
		}
		c.pending.revision = revision.Number
		return nil
	}
	if err := c.flush(ctx); err != nil {
		return err
	}
	for len(ops) > 0 {
		size, bytes := 0, 0
		for size < len(ops) && size < maxOps && (size == 0 || bytes+sizeOf(ops[size]) <= txnBytes) {
			bytes += sizeOf(ops[size])
			size++
		}
		next := c.place
		next.Part = places[size-1]
		if size == len(ops) && revision.Ends {
			next.Revision, next.Part = revision.Number, 0
		}
		// Leave room for the operation that updates the checkpoint.
		nested, err := nestOps(ops[:size], c.MaxTxnOps-1, c.MaxTxnOps)
		if err != nil {
			return err
		}
		if err := c.commit(ctx, nested, next); err != nil {
			return err
		}
		ops, places = ops[size:], places[size:]
	}
	if revision.Ends && c.place.Revision < revision.Number {
		next := c.place
		next.Revision, next.Part = revision.Number, 0
		return c.commit(ctx, nil, next)
	}
	return nil
}

// flush commits the source revisions in the pending transaction to the destination, and updates the
// copy's stored progress.
func (c *copier) flush(ctx context.Context) error {
	if c.pending.revision == 0 {
		return nil
	}
	next := c.place
	next.Revision = c.pending.revision
	return c.commit(ctx, c.pending.take(), next)
}

// joined returns the maximum number of operations in a transaction that combines several keys or
// revisions. It leaves room for the checkpoint update.
func (c *copier) joined() int { return max(1, min(joinedOps, c.MaxTxnOps-1)) }

func (c *copier) tell() {
	if c.OnProgress != nil {
		c.OnProgress(c.progress)
	}
}
