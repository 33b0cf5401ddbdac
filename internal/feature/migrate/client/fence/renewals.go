package fence

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"github.com/kvd-io/kvd/internal/feature/migrate/client/internal/retry"
	"github.com/kvd-io/kvd/internal/store/alarmid"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// CanStopRenewals reports whether the cluster rejects lease keep-alives after Seal. etcd and older
// kvd releases do not.
func CanStopRenewals(ctx context.Context, client *clientv3.Client) (can bool, err error) {
	err = retrier.Do(ctx, "reading the capabilities", func(ctx context.Context) error {
		now, err := kvdpb.NewStandbyAdminClient(client.ActiveConnection()).Status(ctx, &kvdpb.StandbyStatusRequest{})
		if can = now.GetCapabilities().GetStopsRenewals(); retry.CodeOf(err) == codes.Unimplemented {
			return nil
		}
		return err
	})
	return can, err
}

// AllowRenewals undoes Seal, so that the cluster accepts lease keep-alives again. Writes
// stay blocked.
func AllowRenewals(ctx context.Context, client *clientv3.Client) error {
	return (&fence{client: client}).change(ctx, etcdserverpb.AlarmRequest_DEACTIVATE, alarmid.Cutover)
}

// Seal records that another cluster may take over at any moment. It fails unless the fence has no
// other claim than the owner's and the cluster is still at the given revision. A sealed kvd cluster
// rejects lease keep-alives, and also writes through a member that has missed the fence.
//
// Call it as late as possible before another cluster takes over, so that clients can keep renewing
// their leases while writes are paused.
func (o *Owner) Seal(ctx context.Context, client *clientv3.Client, revision int64) error {
	f := fence{client: client}
	if err := f.change(ctx, etcdserverpb.AlarmRequest_ACTIVATE, alarmid.Cutover); err != nil {
		o.InFlight = true
		return err
	}
	s, err := Read(ctx, client)
	if err != nil {
		return err
	}
	if !s.Raised || !slices.Equal(s.Claims, []uint64{o.Claim}) {
		return errors.New("another command lifted or claimed the fence during the cutover")
	}
	held, err := f.last(ctx)
	if err == nil && held.Revision != revision {
		return fmt.Errorf("the fenced cluster advanced from revision %d to %d, for example because a member failed or recovered: "+
			"retry when all its members are healthy", revision, held.Revision)
	}
	return err
}
