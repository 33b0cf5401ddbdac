package client

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/feature/migrate/fence"
	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/internal/timeutil"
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
	for delay := timeutil.NewBackoff(pauseFirst, pauseMax); ; {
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
	failed := c.owner.Lift(ctx, client)
	foreign := errors.Is(failed, fence.ErrForeign)
	if failed != nil && !foreign {
		return 0, fmt.Errorf("%w (%w): %w", ErrClosed, failed, err)
	}
	if !c.owner.InFlight {
		recordLifted(ctx, c.admin(), &kvdpb.StandbyFollow{Source: c.source, Name: c.cfg.Name, Feeder: c.number})
	}
	if foreign {
		return 0, fmt.Errorf("cannot cut over: %w", failed)
	}
	return 0, fmt.Errorf("%w: %w", ErrNotSwitched, err)
}

// recordLifted tells the standby that it has no fence on the source, unless another process has
// taken over the session. If that fails, the standby still regards an unclaimed fence as its own.
func recordLifted(ctx context.Context, admin kvdpb.StandbyAdminClient, session *kvdpb.StandbyFollow) {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	session.Again, session.RecordsClaims, session.Lifted = true, true, true
	_, _ = admin.Follow(ctx, session)
}

// Abort stops any running replicator or cutover, and lifts the standby's fence on the source. The
// cluster stays a standby, so another replicator can continue. If the source belongs to another
// migration, Abort stops the replicator too, but returns fence.ErrForeign.
func Abort(ctx context.Context, client, standby *clientv3.Client) error {
	id, err := Identify(ctx, standby)
	if err != nil {
		return err
	}
	b := id.Status.Standby
	if b == nil {
		return &NoStandbyError{Origin: id.Status.Origin}
	}
	from := source.Open(source.Config{Client: client, ClusterID: b.Source})
	if _, err := from.State(reqctx.AcceptStale(ctx)); err != nil {
		return err
	}
	// Start a new replication session before the source accepts writes again. The standby rejects
	// requests from earlier sessions, so an earlier cutover attempt can no longer succeed. An
	// incomplete standby rejects all sessions.
	admin := kvdpb.NewStandbyAdminClient(standby.ActiveConnection())
	session := &kvdpb.StandbyFollow{Source: b.Source, Name: b.Name, Feeder: rand.Uint64(), RecordsClaims: true}
	if !b.Incomplete {
		if id.Status, err = admin.Follow(ctx, session); err != nil {
			return err
		}
	}
	owner := id.Owner()
	if err := owner.Lift(ctx, client); err != nil {
		return err
	}
	recordLifted(ctx, admin, session)
	return fence.CheckUnreserved(ctx, client)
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
