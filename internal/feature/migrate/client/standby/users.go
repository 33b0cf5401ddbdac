package standby

import (
	"context"
	"errors"
	"fmt"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/internal/feature/migrate/client/source"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// users sends the source's users and roles to the standby. A secured standby keeps its own instead
// if the source has authentication disabled.
func (c *Replicator) users(ctx context.Context, users *etcdfile.Auth) error {
	state, err := backup.AuthState(users)
	if err != nil {
		return fmt.Errorf("users and roles of the source: %w", err)
	}
	c.replacingUsers.Lock()
	defer c.replacingUsers.Unlock()
	if _, err := c.admin().Users(ctx, &kvdpb.StandbyUsersRequest{Session: c.feeding(), Users: state, KeepAuth: true}); err != nil {
		return err
	}
	c.setUsersAt(source.AuthVersion{Revision: users.Revision, Enabled: users.Enabled})
	return nil
}

// readUsers determines which version of the source's users and roles an earlier run has handled.
func (c *Replicator) readUsers(ctx context.Context) error {
	now, err := c.admin().Status(ctx, &kvdpb.StandbyStatusRequest{})
	if err != nil {
		return err
	}
	there, err := c.standby.AuthVersion(ctx)
	if err != nil {
		return err
	}
	current, err := c.cfg.Source.AuthVersion(ctx)
	if err != nil && !errors.Is(err, source.ErrNoAuthRevision) {
		return err
	}
	switch own := now.Standby.GetOwnUsers(); {
	case own && !current.Enabled:
		there = current
	case own || there.Revision > current.Revision:
		there = source.AuthVersion{} // the standby's auth revision is unrelated to the source's
	}
	c.setUsersAt(there)
	return nil
}
