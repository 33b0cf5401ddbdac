package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/feature/migrate/source"
)

const (
	// recent limits the quick consistency check between source and standby: it looks back this many
	// revisions, and compares at most this many changed keys.
	recent = 200
	// keyCalls is how many keys are compared concurrently.
	keyCalls = 100
	// historyTimeout limits the search for differences when the replicator connects to the source.
	historyTimeout = 5 * time.Second
)

// checkRevision returns an error if the source's revision is lower than the standby's, which means
// that the source has lost writes. The parameter "reached" is the standby's revision, and must have
// been read before this call.
func checkRevision(ctx context.Context, from *source.Source, reached int64) error {
	current, err := from.Revision(ctx)
	if err != nil {
		return err
	}
	return CheckNotBehind(current, reached)
}

// CheckNotBehind returns an error if the source's current revision is below one that the standby
// had reached before that revision was read.
func CheckNotBehind(current, reached int64) error {
	if current >= reached {
		return nil
	}
	return &BesideError{fmt.Sprintf("the source is at revision %d, but the standby has revision %d: "+
		"the source has lost writes, for example in a restore", current, reached)}
}

// checkSource returns an error if the source is evidently not the one that the standby has copied
// up to the given revision.
func (c *Replicator) checkSource(ctx context.Context, reached int64) error {
	if m := c.cfg.Member; m != nil {
		if err := m.CheckSource(ctx); err != nil {
			return err
		}
	}
	return checkRevision(ctx, c.cfg.Source, reached)
}

// checkHistory detects that the source has lost writes that the standby has, even if the source has
// since reused their revision numbers. It checks only recently changed keys, whereas Compare checks
// all keys.
func (c *Replicator) checkHistory(ctx context.Context, revision int64) error {
	if err := c.checkSource(ctx, revision); err != nil || revision <= 1 {
		return err
	}
	if c.cfg.Member != nil {
		err := c.compareRecent(ctx, revision)
		if source.IsError(err, rpctypes.ErrGRPCCompacted) {
			err = &source.CompactedError{Needed: revision} // the copy that follows compares all keys
		}
		if err != nil {
			return err
		}
		return c.compareOwnRecent(ctx, revision, revision)
	}
	ctx, cancel := context.WithTimeout(ctx, historyTimeout)
	defer cancel()
	sourceAt, err := revision, c.compareRecent(ctx, revision)
	if err != nil && !Diverged(err) {
		// The comparison could not be made, for example because the source has compacted the
		// revision. Compare with the source's current keys instead. Skipping the check is not safe,
		// because a difference would never be repaired: even a new snapshot copy skips the
		// revisions that the standby already has.
		sourceAt, err = c.cfg.Source.Revision(ctx)
	}
	if err == nil {
		// Also compare the keys that changed recently on the standby. The source's list of recent
		// changes is not enough, because it does not include a write that the source has lost.
		err = c.compareOwnRecent(ctx, revision, sourceAt)
	}
	if Diverged(err) {
		return err
	}
	return nil // a compaction or a timeout proves nothing
}

// compareRecent compares the source and the standby at a revision. It compares the keys that the
// source changed shortly before that revision, and the total number of keys.
func (c *Replicator) compareRecent(ctx context.Context, revision int64) error {
	if revision <= 1 {
		return nil // there is no change, and an old etcd would not report that
	}
	changed := map[string]bool{}
	err := c.cfg.Source.Follow(ctx, max(revision-recent, 0), func(_ context.Context, b *source.Batch) error {
		for _, r := range b.Revisions {
			for _, e := range r.Events {
				if len(changed) < recent {
					changed[string(e.Kv.Key)] = true
				}
			}
		}
		if b.Reached >= revision || len(changed) >= recent {
			return errEnough
		}
		return nil
	})
	if _, compacted := errors.AsType[*source.CompactedError](err); !errors.Is(err, errEnough) && !compacted {
		return err
	}
	if err := c.compareKeys(ctx, revision, revision, changed); err != nil {
		return err
	}
	want, err := c.cfg.Source.Count(ctx, revision)
	if err != nil {
		return err
	}
	got, err := c.standby.Count(ctx, revision)
	if err != nil || got == want {
		return err
	}
	return &BesideError{fmt.Sprintf("the source has %d keys at revision %d, but the standby has %d", want, revision, got)}
}

// errEnough stops Follow once enough changes have been read.
var errEnough = errors.New("enough")

// compareOwnRecent finds the keys that changed on the standby shortly before the given revision. It
// compares each with the same key in the source, read at the revision sourceAt.
func (c *Replicator) compareOwnRecent(ctx context.Context, revision, sourceAt int64) error {
	resp, err := etcdserverpb.NewKVClient(c.conn).Range(ctx, &etcdserverpb.RangeRequest{
		Key: []byte{0}, RangeEnd: []byte{0}, Revision: revision, MinModRevision: max(revision-recent, 1), KeysOnly: true, Limit: recent,
	})
	if err != nil {
		return err
	}
	changed := map[string]bool{}
	for _, kv := range resp.Kvs {
		changed[string(kv.Key)] = true
	}
	return c.compareKeys(ctx, revision, sourceAt, changed)
}

// compareKeys compares the standby's keys at a revision with the source's at sourceAt. If sourceAt
// is later, it skips the keys that the source may have changed or deleted in between.
func (c *Replicator) compareKeys(ctx context.Context, revision, sourceAt int64, keys map[string]bool) error {
	c.replacingUsers.Lock()
	defer c.replacingUsers.Unlock()
	// Send one request first, to renew the auth token if necessary. The token is invalid if the
	// standby's users were just replaced, and each of the concurrent requests below would then log
	// in separately.
	if _, err := c.standby.Revision(ctx); err != nil {
		return err
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(keyCalls)
	for key := range keys {
		group.Go(func() error {
			want, err := c.cfg.Source.Get(ctx, sourceAt, []byte(key))
			if err != nil || sourceAt > revision && (want == nil || want.ModRevision > revision) {
				return err
			}
			got, err := c.standby.Get(ctx, revision, []byte(key))
			if err != nil || proto.Equal(want, got) {
				return err
			}
			return &Difference{Key: []byte(key), Source: want, Standby: got}
		})
	}
	return group.Wait()
}
