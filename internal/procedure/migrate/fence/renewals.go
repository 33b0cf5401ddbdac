package fence

import (
	"context"
	"fmt"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"github.com/kvd-io/kvd/internal/alarmid"
	"github.com/kvd-io/kvd/internal/procedure/migrate/internal/retry"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// CanStopRenewals reports whether StopRenewals works on a cluster. It does not on etcd and on older
// releases of kvd.
func CanStopRenewals(ctx context.Context, client *clientv3.Client) (can bool, err error) {
	err = (&fence{}).retrier().Do(ctx, "reading the capabilities", func(ctx context.Context) error {
		now, err := kvdpb.NewStandbyAdminClient(client.ActiveConnection()).Status(ctx, &kvdpb.StandbyStatusRequest{})
		if can = now.GetCapabilities().GetStopsRenewals(); retry.CodeOf(err) == codes.Unimplemented {
			return nil
		}
		return err
	})
	return can, err
}

// AllowRenewals reverses StopRenewals, and leaves the fence active.
func AllowRenewals(ctx context.Context, client *clientv3.Client) error {
	return (&fence{client: client}).change(ctx, etcdserverpb.AlarmRequest_DEACTIVATE, alarmid.Cutover)
}

// StopRenewals makes a fenced kvd cluster reject keep-alives until Lift, as well as writes through
// a member that has missed the fence. It fails if the cluster is no longer at the given revision.
// Call it right before another cluster takes over, so that leases survive the rest of the pause.
func StopRenewals(ctx context.Context, client *clientv3.Client, revision int64) error {
	f := fence{client: client}
	if err := f.change(ctx, etcdserverpb.AlarmRequest_ACTIVATE, alarmid.Cutover); err != nil {
		return err
	}
	held, err := f.last(ctx)
	if err == nil && held.Revision != revision {
		return fmt.Errorf("the fenced cluster advanced from revision %d to %d, for example because a member failed or recovered: "+
			"retry when all its members are healthy", revision, held.Revision)
	}
	return err
}
