package standby

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/cmd/internal/migrate/fence"
	"github.com/kvd-io/kvd/cmd/internal/migrate/source"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// liftTimeout bounds the attempt to let writes through again.
const liftTimeout = 30 * time.Second

// giveUp lets writes through at the source again, unless the standby is open: then only the answer
// was lost, and the source's last revision is returned.
func (c *Carrier) giveUp(ctx context.Context, client *clientv3.Client, err error) (revision int64, _ error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), liftTimeout)
	defer cancel()
	// No call of this carrier that is still under way can open the standby after this.
	for pause := pauseFirst; ; pause = min(2*pause, pauseMost) {
		_, failed := c.enter(ctx, true)
		if failed == nil {
			break
		}
		if failed = c.judge(ctx, failed, pause); failed == nil {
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

// Abort ends whoever feeds a standby or has it take the source's place, and lets writes through at
// the source, whose client is given. The standby stays one: another carrier goes on with it.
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
	// Once this session has begun nobody can open the standby who wanted to before.
	if _, err := admin.Follow(ctx, &kvdpb.StandbyFollow{Source: now.Standby.Source, Name: now.Standby.Name, Feeder: rand.Uint64()}); err != nil {
		return err
	}
	return fence.Lift(ctx, client)
}

// NoStandbyError says that a cluster is no standby.
type NoStandbyError struct {
	// Origin is whose place it has taken; nil if it never was one.
	Origin *kvdpb.StandbyOrigin
}

func (e *NoStandbyError) Error() string {
	if e.Origin == nil {
		return "the cluster is not a standby"
	}
	return fmt.Sprintf("the cluster has taken the place of %q after revision %d", e.Origin.Name, e.Origin.Revision)
}
