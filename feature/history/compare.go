package history

import (
	"bytes"
	"context"
	"fmt"
	"iter"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// comparison compares the state to restore with the state at Request.Until, and determines what the
// undo does with each key.
type comparison struct {
	store Store
	req   Request
	// newest is the current revision. If it is above Request.Until, the keys are also read at
	// newest, to detect those that have changed since Until.
	newest int64
	// leases is the set of live leases, loaded on first use.
	leases map[int64]struct{}
	// existing, if not nil, is called for every Kubernetes object that will exist after the undo.
	existing func(*object)
	// changed, if not nil, is called for every key that differs, even if the undo does not cover
	// it.
	changed func(*Difference)
	// anyKey is set once the comparison has seen any of the selected keys.
	anyKey bool
	// reversed is set if the comparison repeats that of the undo that Request.Reverses describes.
	reversed bool
	stalls   stalls
}

// differences iterates over the keys that the undo affects, in key order.
func (c *comparison) differences(ctx context.Context) iter.Seq2[*Difference, error] {
	return func(yield func(*Difference, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		key, end := c.req.Range()
		span := keyspace.UserSpan(key, end)
		read := func(revision int64) iter.Seq2[*mvccpb.KeyValue, error] {
			return c.store.Read(ctx, key, end, revision)
		}
		states := []iter.Seq2[*mvccpb.KeyValue, error]{nil, read(c.req.Until)}
		if c.req.Past != nil {
			states[0] = c.req.Past(ctx)
		} else {
			states[0] = read(c.req.To)
		}
		if c.req.Reverses != 0 {
			states = append(states, read(c.req.Reverses))
		}
		if c.newest > c.req.Until {
			states = append(states, read(c.newest))
		}
		for found, err := range merged(states...) {
			if err == nil && c.req.Past != nil && !span.Contains(keyspace.User(found.key)) {
				continue
			}
			var d *Difference
			if err == nil {
				d, err = c.judge(ctx, found)
			}
			if err != nil {
				yield(nil, err)
				return
			}
			if d != nil && !yield(d, nil) {
				return
			}
		}
	}
}

// judge decides what the undo does with a key. It returns nil if the key is not affected.
func (c *comparison) judge(ctx context.Context, found row) (*Difference, error) {
	then, now := found.values[0], found.values[1]
	present := now
	c.anyKey = true
	if c.newest > c.req.Until {
		present = found.values[len(found.values)-1]
	}
	d := &Difference{Key: found.key, Then: then, Now: now}
	differs := !sameContent(then, now)
	if differs && c.req.Reverses != 0 {
		var err error
		if differs, err = c.restoredByUndo(ctx, found); err != nil {
			return nil, err
		}
	}
	if differs {
		d.then, d.now = objectOf(then), objectOf(now)
		d.cancels = d.terminating(c.req.Namespace)
		if err := c.checkStalled(ctx, d); err != nil {
			return nil, err
		}
		if c.changed != nil {
			c.changed(d)
		}
		inScope, err := c.inScope(ctx, d)
		if err != nil {
			return nil, err
		}
		if inScope && d.Left == "" && !d.unchangedSinceUntil(present) && !d.stillTerminating(present) {
			inScope = !d.isRestored(present)
			d.Left = leftSince
		}
		if inScope && d.Left == "" && !c.req.WithLeased {
			d.Left, err = c.leftForLease(ctx, d)
			if err != nil {
				return nil, err
			}
		}
		if inScope {
			if d.Left == "" {
				c.markExisting(d.then)
			} else {
				c.markExisting(d.now)
			}
			return d, nil
		}
	}
	if c.existing != nil {
		c.markExisting(objectOf(present))
	}
	return nil, nil
}

// restoredByUndo reports whether the undo that Request.Reverses describes covered a key, and
// whether the key has the state that this undo restored.
func (c *comparison) restoredByUndo(ctx context.Context, found row) (bool, error) {
	earlier := &comparison{store: c.store, req: c.req, leases: c.leases, reversed: true}
	earlier.req.To, earlier.req.Until, earlier.req.Reverses = c.req.Reverses, c.req.To, 0
	d, err := earlier.judge(ctx, row{found.key, []*mvccpb.KeyValue{found.values[2], found.values[0]}})
	c.leases = earlier.leases
	return d != nil && d.Left == "" && d.isRestored(found.values[1]), err
}

// leftForLease returns why a key is skipped to protect locks, or "" if it is not.
func (c *comparison) leftForLease(ctx context.Context, d *Difference) (string, error) {
	switch {
	case isLock(d.Key, d.Now.GetLease()):
		return leftLeased, nil
	case isLock(d.Key, d.Lease):
		return leftReleased, nil
	case d.Now.GetLease() == 0, c.req.WrittenByUndo, c.req.Reverses != 0:
		return "", nil
	case c.req.Past == nil && c.req.Until == c.req.To+1:
		// This may reverse an undo of one revision, which has attached the key to its lease.
		v, err := c.store.LastVersion(ctx, d.Key, c.req.Until)
		if err != nil || v.GetWriter().GetCause() == kvdpb.HistoryWriter_UNDO {
			return "", err
		}
	}
	// The key is only written if it is unchanged, and then its lease is still alive.
	return leftLeased, nil
}

// isLock reports whether a key is named after its lease, like those of etcd's locks and elections.
func isLock(key []byte, lease int64) bool {
	return lease != 0 && bytes.HasSuffix(key, fmt.Appendf(nil, "/%x", lease))
}

// sameContent reports whether two versions have the same value and lease. It ignores revisions,
// because a backup may come from another cluster.
func sameContent(then, now *mvccpb.KeyValue) bool {
	if then == nil || now == nil {
		return then == now
	}
	return then.Lease == now.Lease && bytes.Equal(then.Value, now.Value)
}

func objectOf(kv *mvccpb.KeyValue) *object {
	if kv == nil {
		return nil
	}
	return parseObject(kv.Key, kv.Value)
}

func (c *comparison) markExisting(o *object) {
	if c.existing != nil && o != nil {
		c.existing(o)
	}
}

// inScope reports whether the undo covers a key that has changed since the revision to restore. It
// also sets d.Lease and, if the key must be skipped, d.Left.
func (c *comparison) inScope(ctx context.Context, d *Difference) (bool, error) {
	switch {
	case c.req.DeletedOnly && c.req.Reverses == 0 && d.Now != nil && !d.cancels && !d.stalled:
		return false, nil
	case c.req.Namespace != "" && !d.object().in(c.req.Namespace):
		return false, nil
	}
	if c.req.WrittenByUndo {
		v, err := c.store.LastVersion(ctx, d.Key, c.req.Until)
		if err == nil && v.GetWriter() == nil {
			d.Left = leftUnknown
			return true, nil
		}
		if err != nil || v.Writer.Cause != kvdpb.HistoryWriter_UNDO {
			return false, err
		}
	}
	if d.Then == nil {
		d.Left = d.now.managed()
		return true, nil
	}
	ended := false
	if d.Lease = d.Then.Lease; d.Lease != 0 {
		lives, err := c.lives(ctx, d.Lease)
		if err != nil {
			return false, err
		}
		if ended = !lives; ended {
			d.Lease = 0
		}
	}
	if d.Now != nil && !d.stalled && string(d.Then.Value) == string(d.Now.Value) && (ended || d.Lease == d.Now.Lease) {
		// The key already has the value to restore, so leave it unchanged. This also applies if the
		// key's old lease has expired: the key then keeps its current lease.
		return false, nil
	}
	d.Left = d.then.managed()
	if d.Left == "" && ended && !c.req.WithoutLease {
		d.Left = leftLease
	}
	return true, nil
}

func (c *comparison) lives(ctx context.Context, lease int64) (lives bool, err error) {
	if c.leases == nil {
		if c.leases, err = c.store.Leases(ctx); err != nil {
			return false, err
		}
	}
	_, lives = c.leases[lease]
	return lives, nil
}

// row is a key together with its version in each of several snapshots of the store. An entry is nil
// if the key did not exist in that snapshot.
type row struct {
	key    []byte
	values []*mvccpb.KeyValue
}

// merged joins sorted key sequences, and yields one row per key, in key order. A row is valid only
// until the next iteration.
func merged(states ...iter.Seq2[*mvccpb.KeyValue, error]) iter.Seq2[row, error] {
	return func(yield func(row, error) bool) {
		heads := make([]*mvccpb.KeyValue, len(states))
		next := make([]func() error, len(states))
		for i, state := range states {
			pull, stop := iter.Pull2(state)
			defer stop()
			next[i] = func() (err error) {
				var more bool
				if heads[i], err, more = pull(); !more {
					heads[i] = nil
				}
				return err
			}
			if err := next[i](); err != nil {
				yield(row{}, err)
				return
			}
		}
		found := row{values: make([]*mvccpb.KeyValue, len(states))}
		for {
			found.key = nil
			for _, kv := range heads {
				if kv != nil && (found.key == nil || bytes.Compare(kv.Key, found.key) < 0) {
					found.key = kv.Key
				}
			}
			if found.key == nil {
				return
			}
			for i, kv := range heads {
				found.values[i] = nil
				if kv == nil || !bytes.Equal(kv.Key, found.key) {
					continue
				}
				found.values[i] = kv
				if err := next[i](); err != nil {
					yield(row{}, err)
					return
				}
			}
			if !yield(found, nil) {
				return
			}
		}
	}
}
