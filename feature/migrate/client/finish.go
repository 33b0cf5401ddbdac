package client

import (
	"context"
	"errors"
	"time"

	"github.com/kvd-io/kvd/feature/migrate/fence"
	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// finish completes a cutover after the source's writes are blocked. It copies the last changes to
// users and leases, and compares the recently changed keys. It then makes the standby writable, but
// not before the time earliest. It retries after temporary errors.
func (c *Replicator) finish(ctx context.Context, turn *Turn, revision int64, earliest time.Time) error {
	for delay := timeutil.NewBackoff(pauseFirst, pauseMax); ; {
		err := c.finishOnce(ctx, turn, revision, earliest)
		if err == nil {
			return nil
		}
		if err = c.judge(ctx, err, delay.Next()); err != nil {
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
	if err := c.compareRecent(ctx, revision); err != nil {
		return err
	}
	// Wait until all proxies have noticed the fence. Until then, they may still send reads to the
	// source.
	if err := source.Sleep(ctx, time.Until(earliest)); err != nil {
		return err
	}
	// Another standby may have cut over and begun its rollback just before this attempt.
	if err := fence.CheckUnreserved(ctx, turn.Client); err != nil {
		return err
	}
	if err := c.owner.Seal(ctx, turn.Client, revision); err != nil {
		return err
	}
	turn.step(Opening)
	_, err := c.admin().Open(ctx, &kvdpb.StandbyOpenRequest{Session: c.feeding(), Revision: revision})
	return err
}

// lastUsers copies the users and roles if they have changed since the replicator last read them.
func (c *Replicator) lastUsers(ctx context.Context) error {
	there := c.usersAt()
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
