package standby

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/feature/migrate/client/fence"
	"github.com/kvd-io/kvd/internal/feature/migrate/client/internal/retry"
	"github.com/kvd-io/kvd/internal/store/alarmid"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Identity holds what is needed to recognize the fences of a current or former standby.
type Identity struct {
	Status    *kvdpb.StandbyStatus
	ClusterID uint64
}

// Identify reads a cluster's identity. It also works while a standby serves no keys.
func Identify(ctx context.Context, client *clientv3.Client) (id Identity, err error) {
	conn := client.ActiveConnection()
	err = new(retry.Retrier).Do(ctx, "reading the migration's status", func(ctx context.Context) error {
		resp, err := etcdserverpb.NewAuthClient(conn).AuthStatus(ctx, &etcdserverpb.AuthStatusRequest{})
		if err == nil {
			id.ClusterID = resp.Header.GetClusterId()
			id.Status, err = kvdpb.NewStandbyAdminClient(conn).Status(ctx, &kvdpb.StandbyStatusRequest{})
		}
		return err
	})
	return id, err
}

// Owner describes the fences that the cluster may have raised on its source.
func (id Identity) Owner() fence.Owner {
	origin := Replaced(id.Status)
	record := cmp.Or(id.Status.GetStandby().GetFences(), origin.GetFences())
	recorded := func(claim uint64) bool { return slices.Contains(record.GetClaims(), claim) }
	// A fence from below level 7 names the cluster ID, because there was no incarnation ID.
	byClusterID := func(claim uint64) bool { return alarmid.Forward.Names(claim, id.ClusterID) }
	return fence.Owner{
		Earlier: func(claim uint64) bool {
			// Of several standbys with one cluster ID, only one can have completed the cutover.
			return recorded(claim) && alarmid.Forward.Names(claim, id.Status.GetIncarnation()) || origin != nil && byClusterID(claim)
		},
		Shared:    func(claim uint64) bool { return recorded(claim) || !record.GetComplete() && byClusterID(claim) },
		Unclaimed: origin != nil || !record.GetComplete(),
		// An older kvctl may have completed the cutover to another standby.
		UntilSealed: id.Status.GetStandby() != nil && len(record.GetClaims()) == 0,
	}
}

// chooseClaim prepares a cutover attempt. It fails, without changing anything, if the source
// belongs to another migration.
func (c *Replicator) chooseClaim(ctx context.Context, source *clientv3.Client) error {
	id, err := Identify(ctx, c.cfg.Standby)
	if err != nil {
		return err
	}
	state, err := fence.Read(ctx, source)
	if err != nil {
		return err
	}
	c.owner = id.Owner()
	if err := cmp.Or(c.owner.Check(state), fence.CheckUnreserved(ctx, source)); err != nil {
		return fmt.Errorf("cannot cut over: %w", err)
	}
	c.owner.Claim = alarmid.Forward.Claim(id.Status.Incarnation, uint16(rand.Uint32()))
	return nil
}
