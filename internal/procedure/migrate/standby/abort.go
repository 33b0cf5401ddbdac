package standby

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/backoff"
	"github.com/kvd-io/kvd/internal/procedure/migrate/fence"
	"github.com/kvd-io/kvd/internal/procedure/migrate/source"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// liftTimeout bounds the attempt to lift the fence after a failed cutover.
const liftTimeout = 30 * time.Second

// giveUp ends a failed cutover by lifting the source's fence, so that the source accepts writes
// again. If the standby has already taken over, the cutover succeeded and only its response was
// lost. giveUp then keeps the fence and returns the source's last revision.
func (c *Replicator) giveUp(ctx context.Context, client *clientv3.Client, err error) (revision int64, _ error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), liftTimeout)
	defer cancel()
	// Start a new replication session first. The standby rejects requests from earlier sessions, so
	// a cutover request that is still in flight can no longer succeed.
	for delay := backoff.New(pauseFirst, pauseMax); ; {
		_, failed := c.enter(ctx, true)
		if failed == nil {
			break
		}
		if failed = c.judge(ctx, failed, delay.Next()); failed == nil {
			continue
		}
		now, unknown := c.admin().Status(ctx, &kvdpb.StandbyStatusRequest{})
		switch {
		case unknown != nil:
			return 0, fmt.Errorf("%w, as far as is known (%w): %w", ErrClosed, unknown, err)
		case now.Standby == nil && now.Origin.GetSource() == c.source:
			return now.Origin.Revision, nil
		}
		return 0, fmt.Errorf("%w, unless the process that took over has changed that (%w): %w", ErrClosed, failed, err)
	}
	if failed := fence.Lift(ctx, client); failed != nil {
		return 0, fmt.Errorf("%w (%w): %w", ErrClosed, failed, err)
	}
	return 0, fmt.Errorf("%w: %w", ErrNotSwitched, err)
}

// Abort stops any running replicator or cutover, and lifts the source's fence. The cluster stays a
// standby, so another replicator can continue.
func Abort(ctx context.Context, client, standby *clientv3.Client) error {
	admin := kvdpb.NewStandbyAdminClient(standby.ActiveConnection())
	now, err := admin.Status(ctx, &kvdpb.StandbyStatusRequest{})
	if err != nil {
		return err
	}
	if now.Standby == nil {
		return &NoStandbyError{Origin: now.Origin}
	}
	from, err := source.Open(source.Config{Client: client, ClusterID: now.Standby.Source})
	if err != nil {
		return err
	}
	if _, err := from.State(ctx); err != nil {
		return err
	}
	// Start a new replication session before the source accepts writes again. The standby rejects
	// requests from earlier sessions, so an earlier cutover attempt can no longer succeed.
	if _, err := admin.Follow(ctx, &kvdpb.StandbyFollow{Source: now.Standby.Source, Name: now.Standby.Name, Feeder: rand.Uint64()}); err != nil {
		return err
	}
	return fence.Lift(ctx, client)
}

// NoStandbyError means that a cluster is not a standby.
type NoStandbyError struct {
	// Origin is the source cluster that this cluster replaced in a completed migration, or nil if
	// this cluster never was a standby.
	Origin *kvdpb.StandbyOrigin
}

func (e *NoStandbyError) Error() string {
	if e.Origin == nil {
		return "the cluster is not a standby"
	}
	return fmt.Sprintf("the cluster has taken the place of %q after revision %d", e.Origin.Name, e.Origin.Revision)
}
