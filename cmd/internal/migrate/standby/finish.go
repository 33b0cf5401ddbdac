package standby

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/cmd/internal/migrate/fence"
	"github.com/kvd-io/kvd/cmd/internal/migrate/internal/retry"
	"github.com/kvd-io/kvd/cmd/internal/migrate/source"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// newest is how many revisions are looked at key by key while writes are stopped.
	newest = 200
	// asked is how many of them are asked for at once.
	asked = 16
)

// finish brings over what has no revision, compares, and opens the standby, not before a time. What
// fails for a while is retried.
func (c *Replicator) finish(ctx context.Context, turn *Turn, revision int64, earliest time.Time) error {
	for delay := pauseFirst; ; delay = min(2*delay, pauseMax) {
		err := c.finishOnce(ctx, turn, revision, earliest)
		if err == nil {
			return nil
		}
		if err = c.judge(ctx, err, delay); err != nil {
			return err
		}
	}
}

func (c *Replicator) finishOnce(ctx context.Context, turn *Turn, revision int64, earliest time.Time) error {
	if err := c.lastUsers(ctx); err != nil {
		return err
	}
	if err := c.lastLeases(ctx); err != nil {
		return err
	}
	there, err := source.Open(source.Config{Client: c.cfg.Standby})
	if err != nil {
		return err
	}
	if err := c.compareLast(ctx, turn.Client, there, revision); err != nil {
		return err
	}
	// Proxies may go on reading from the source for a moment.
	if err := retry.Sleep(ctx, time.Until(earliest)); err != nil {
		return err
	}
	if stands, err := fence.Stands(ctx, turn.Client); err != nil || !stands {
		return errors.Join(err, errors.New("writes were enabled at the source during the cutover"))
	}
	turn.step(Opening)
	_, err = c.admin().Open(ctx, &kvdpb.StandbyOpenRequest{Session: c.feeding(), Revision: revision})
	return err
}

// lastUsers takes users and roles over that have changed since the replicator has looked.
func (c *Replicator) lastUsers(ctx context.Context) error {
	there, _ := c.usersAt()
	version, err := c.cfg.Source.AuthVersion(ctx)
	if errors.Is(err, source.ErrNoAuthRevision) || err == nil && version == there {
		return nil
	}
	if err != nil {
		return err
	}
	users, err := c.cfg.Source.Auth(ctx, c.cfg.Dir)
	if err != nil {
		return err
	}
	return c.users(ctx, users)
}

// compareLast compares the number of keys at the last revision, and the keys that were changed
// lately.
func (c *Replicator) compareLast(ctx context.Context, client *clientv3.Client, there *source.Source, revision int64) error {
	counts := [2]int64{}
	for i, side := range []*source.Source{c.cfg.Source, there} {
		now, err := side.State(ctx)
		if err != nil {
			return err
		}
		counts[i] = now.Keys
	}
	if counts[0] != counts[1] {
		return fmt.Errorf("the source has %d keys at revision %d, but the standby has %d", counts[0], revision, counts[1])
	}
	changed := map[string]bool{}
	err := c.cfg.Source.Follow(ctx, max(revision-newest, 0), func(_ context.Context, b *source.Batch) error {
		for _, r := range b.Revisions {
			for _, e := range r.Events {
				if len(changed) < newest {
					changed[string(e.Kv.Key)] = true
				}
			}
		}
		if b.Reached >= revision || len(changed) >= newest {
			return errEnough
		}
		return nil
	})
	var compacted *source.CompactedError
	if !errors.Is(err, errEnough) && !errors.As(err, &compacted) {
		return err
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(asked)
	for key := range changed {
		group.Go(func() error {
			sides := [2]*mvccpb.KeyValue{}
			for i, side := range []*clientv3.Client{client, c.cfg.Standby} {
				resp, err := etcdserverpb.NewKVClient(side.ActiveConnection()).Range(ctx, &etcdserverpb.RangeRequest{Key: []byte(key), Revision: revision})
				if err != nil {
					return err
				}
				if len(resp.Kvs) > 0 {
					sides[i] = resp.Kvs[0]
				}
			}
			if !proto.Equal(sides[0], sides[1]) {
				return &Difference{Key: []byte(key), Source: sides[0], Standby: sides[1]}
			}
			return nil
		})
	}
	return group.Wait()
}

// errEnough ends following early.
var errEnough = errors.New("enough")
