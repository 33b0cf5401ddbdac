package client

import (
	"bytes"
	"context"
	"fmt"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// partBytes is the target size of a message to the standby.
const partBytes = 256 << 10

// copy downloads a snapshot of the source and writes its key versions to the standby, in revision
// order. Up to the source's compaction revision, the snapshot's history is incomplete.
//
// A standby that already has older data may hold keys that the source has deleted since. If the
// source has compacted those deletes, the snapshot does not contain them. copy then deletes the
// keys itself. It does so at the revision just before the compaction revision, because clients
// cannot read that revision.
func (c *Replicator) copy(ctx context.Context) error {
	progress := func(done, total int64) { c.tell(Saving, done, total) }
	return c.cfg.Source.WithSnapshot(ctx, c.cfg.Dir, progress, func(file *etcdfile.Reader, contents *etcdfile.Contents) error {
		return c.copyFile(ctx, file, contents)
	})
}

func (c *Replicator) copyFile(ctx context.Context, file *etcdfile.Reader, contents *etcdfile.Contents) error {
	now, err := c.enter(ctx, true)
	if err != nil {
		return err
	}
	exact := contents.CompactRevision
	if err := c.checkSnapshot(ctx, file, exact, now); err != nil {
		return err
	}
	if err := c.users(ctx, &contents.Auth); err != nil {
		return err
	}
	x := &copying{c: c, reached: now.Reached, leases: map[int64]bool{}}
	// A member also distrusts the revision of the compaction itself, whose deletes some etcd
	// releases discard.
	if exact > now.Reached+1 || exact > now.Reached && now.Reached > 1 && c.cfg.Member != nil {
		if _, err := c.admin().Copy(ctx, &kvdpb.StandbyCopyRequest{Session: c.feeding(), Exact: exact}); err != nil {
			return err
		}
		if now.Reached > 1 {
			x.sweepAt, x.kept = max(exact-1, now.Reached+1), etcdfile.NewKeySet()
		}
	}
	last := max(exact, 1)
	err = file.Rows(ctx, func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		last = max(last, rev.Main)
		if x.kept != nil && rev.Main <= exact && len(kv.Key) > 0 {
			x.kept.Add(kv.Key)
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("the source's snapshot: %w", err)
	}
	if last < now.Reached {
		return errOldSnapshot
	}
	if x.pipe, err = c.pipe(ctx); err != nil {
		return err
	}
	defer x.pipe.cancel()
	leases, err := c.cfg.Source.Leases(ctx)
	if err != nil {
		return err
	}
	if err := x.pipe.send(&kvdpb.StandbyWrite{Leases: leasesOf(leases)}); err != nil {
		return err
	}
	for _, l := range leases {
		x.leases[l.ID] = true
	}
	x.last = last
	if err := file.Rows(ctx, func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error { return x.row(ctx, rev, kv) }); err != nil {
		return err
	}
	if err := x.sweep(ctx, last+1); err != nil {
		return err
	}
	if err := x.flush(last); err != nil {
		return err
	}
	return x.pipe.await(ctx, last)
}

var errOldSnapshot = status.Error(codes.Unavailable, "the snapshot came from a member of the source that lags")

// checkSnapshot returns an error unless a snapshot with the compaction revision exact continues the
// standby's history. A copy skips the revisions that the standby has, so it cannot repair them.
func (c *Replicator) checkSnapshot(ctx context.Context, file *etcdfile.Reader, exact int64, now *kvdpb.StandbyStatus) error {
	if err := c.checkSource(ctx, now.Reached); err != nil || now.Reached <= 1 {
		return err
	}
	switch begun := now.Standby.GetExact(); {
	case now.Reached < begun && exact < begun:
		return errOldSnapshot // it would not show which keys an interrupted copy has yet to delete
	case exact <= now.Reached:
		return c.checkHistory(ctx, now.Reached)
	}
	// The standby must have every key that the source had at its revision, and with the same
	// checksum unless the source has changed the key since. An interrupted copy lacks changed keys.
	const changed = 0
	expected, complete, jump := etcdfile.NewKeyMap[uint64](), now.Reached >= now.Standby.GetExact(), int64(0)
	err := file.Rows(ctx, func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		switch {
		case len(kv.Key) == 0:
			jump = rev.Main
		case !rev.Tombstone && rev.Main <= now.Reached:
			expected.Set(kv.Key, Sum(kv))
		case !rev.Tombstone && kv.Create <= now.Reached && complete:
			if _, known := expected.Get(kv.Key); !known || rev.Main <= exact {
				expected.Set(kv.Key, changed)
			}
		case rev.Main <= exact:
			expected.Delete(kv.Key)
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("the source's snapshot: %w", err)
	}
	err = c.eachKey(ctx, true, func(key []byte, sum uint64) {
		if want, ok := expected.Get(key); ok && (sum == want || sum == 0 || want == changed) {
			expected.Delete(key)
		}
	})
	switch {
	case err != nil:
		return err
	case expected.Len() > 0:
		return &BesideError{fmt.Sprintf("%d keys that the source had at revision %d differ from the standby's: "+
			"the source has lost writes, for example in a restore", expected.Len(), now.Reached)}
	case jump <= now.Reached || !complete || c.cfg.Member == nil:
		return nil
	}
	// Keys that a restore has lost look like deleted keys. But in etcd, only a restore leaves a row
	// without a key, as with --bump-revision. A kvd source has an incarnation ID instead.
	if etcd, err := c.cfg.Member.IsEtcd(ctx); err != nil || !etcd {
		return err
	}
	return &BesideError{fmt.Sprintf("the source was restored from a snapshot, which raised its revision to %d", jump)}
}

// Sum returns the checksum of a key with its value and metadata.
func Sum(kv *etcdfile.KeyValue) uint64 { return xxhash.Sum64(etcdfile.AppendKeyValue(nil, kv)) }

// eachKey calls fn with all keys of the standby, even during a copy. sum is 0 unless sums is set
// and the standby's release supports it.
func (c *Replicator) eachKey(ctx context.Context, sums bool, fn func(key []byte, sum uint64)) error {
	for after := []byte(nil); ; {
		page, err := c.admin().Keys(ctx, &kvdpb.StandbyKeysRequest{Session: c.feeding(), After: after, Sums: sums})
		if err != nil {
			return err
		}
		page.Sums = append(page.Sums, make([]uint64, len(page.Keys))...)
		for i, key := range page.Keys {
			fn(key, page.Sums[i])
			after = key
		}
		if !page.More || len(page.Keys) == 0 {
			return nil
		}
	}
}

func leasesOf(leases []source.Lease) (all []*kvdpb.StandbyLease) {
	for _, l := range leases {
		all = append(all, &kvdpb.StandbyLease{Id: l.ID, Ttl: int64(l.Granted.Seconds())})
	}
	return all
}

// copying holds the state of Replicator.copy while it writes a source snapshot to the standby.
type copying struct {
	c    *Replicator
	pipe *pipe
	// reached is the standby's revision before the copy, and last is the snapshot's revision.
	reached, last int64
	// sweepAt is the revision at which the standby deletes the keys that the source no longer has,
	// or 0 if no such cleanup is needed. kept holds the source's keys, which must not be deleted.
	sweepAt int64
	kept    *etcdfile.KeySet

	// leases holds the IDs of the leases that were sent, or are buffered in ended.
	leases map[int64]bool
	ended  []*kvdpb.StandbyLease

	events []*kvdpb.HistoryEvent
	size   int
	// at and sub are the revision and the subrevision of the last event.
	at, sub int64
}

// row converts one row of the snapshot to an event and buffers it for the standby. It skips the
// revisions that the standby already has.
func (x *copying) row(ctx context.Context, rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
	if rev.Main <= x.reached {
		return nil
	}
	if err := x.sweep(ctx, rev.Main); err != nil {
		return err
	}
	if rev.Main != x.at && x.size >= partBytes {
		if err := x.flush(rev.Main - 1); err != nil {
			return err
		}
	}
	if len(kv.Key) == 0 {
		return nil // it only carries a revision
	}
	if kv.Lease != 0 && !x.leases[kv.Lease] {
		x.leases[kv.Lease], x.ended = true, append(x.ended, &kvdpb.StandbyLease{Id: kv.Lease, Ttl: endedTTL})
	}
	x.add(&kvdpb.HistoryEvent{Revision: rev.Main, Sub: rev.Sub, Key: bytes.Clone(kv.Key), Deleted: rev.Tombstone,
		Value: bytes.Clone(kv.Value), Create: kv.Create, Version: kv.Version, Lease: kv.Lease})
	return nil
}

func (x *copying) add(e *kvdpb.HistoryEvent) {
	x.events = append(x.events, e)
	x.size += len(e.Key) + len(e.Value) + 32
	x.at, x.sub = e.Revision, e.Sub
}

// flush sends the buffered events to the standby, and tells the standby that all revisions up to
// and including upto are complete.
func (x *copying) flush(upto int64) error {
	err := x.pipe.send(&kvdpb.StandbyWrite{Events: x.events, Leases: x.ended, Upto: upto})
	x.events, x.ended, x.size = nil, nil, 0
	x.c.tell(Copying, max(x.pipe.reached()-x.reached, 0), x.last-x.reached)
	return err
}

// sweep deletes the standby's keys that the source no longer has, at the revision x.sweepAt. To
// keep the events in revision order, it runs only once: just before the first snapshot row above
// x.sweepAt. The parameter "next" is the revision of the next row.
func (x *copying) sweep(ctx context.Context, next int64) error {
	if x.sweepAt == 0 || next <= x.sweepAt {
		return nil
	}
	at, first := x.sweepAt, int64(0)
	x.sweepAt = 0
	// Do not flush the buffered events of the revision at which the stale keys are deleted. That
	// revision is not complete until those deletes have been added to it.
	held := x.events
	for i, e := range x.events {
		if e.Revision == at {
			held = x.events[i:]
			first = x.events[len(x.events)-1].Sub + 1
			x.events = x.events[:i:i]
			break
		}
	}
	if first == 0 {
		held = nil
	}
	if err := x.flush(at - 1); err != nil {
		return err
	}
	if err := x.pipe.await(ctx, at-1); err != nil {
		return err
	}
	for _, e := range held {
		x.add(e)
	}
	err := x.c.eachKey(ctx, false, func(key []byte, _ uint64) {
		if !x.kept.Has(key) {
			x.add(&kvdpb.HistoryEvent{Revision: at, Sub: first, Key: key, Deleted: true})
			first++
		}
	})
	if err != nil {
		return err
	}
	return x.flush(at)
}
