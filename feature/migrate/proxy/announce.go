package proxy

import (
	"cmp"
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/feature/migrate/fence"
	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// announcementTTL is how many seconds a proxy counts as running after its last announcement.
const announcementTTL = 10

// announce tells `kvctl migrate switch` that a proxy is ready for the cutover, until ctx ends.
func (p *Proxy) announce(ctx context.Context) {
	announced := false
	for range timeutil.Every(ctx, time.Second) {
		if now := p.routing.Load(); now.side != p.from || now.paused {
			continue
		}
		// A cutover revokes the lease just before the fence, so wait a round after a loss.
		err := p.announceOnce(ctx, !announced)
		if announced = err == nil; !announced {
			p.log.Debug("cannot announce the proxy", zap.Error(err))
		}
	}
}

// announceOnce renews the source's fence.ProxyLease, if the destination is a standby.
func (p *Proxy) announceOnce(ctx context.Context, mayGrant bool) error {
	ctx, cancel := ownRequest(ctx)
	defer cancel()
	to, err := p.to.asker()
	if err != nil {
		return err
	}
	now, err := kvdpb.NewStandbyAdminClient(to.ActiveConnection()).Status(ctx, &kvdpb.StandbyStatusRequest{})
	if now.GetStandby() == nil {
		return cmp.Or(err, errors.New("the destination is not a standby"))
	}
	from, err := p.from.asker()
	if err != nil {
		return err
	}
	id := fence.ProxyLease(now.Incarnation)
	_, err = from.KeepAliveOnce(ctx, clientv3.LeaseID(id))
	if mayGrant && source.IsError(err, rpctypes.ErrGRPCLeaseNotFound) {
		_, err = etcdserverpb.NewLeaseClient(from.ActiveConnection()).LeaseGrant(ctx, &etcdserverpb.LeaseGrantRequest{ID: id, TTL: announcementTTL})
	}
	return err
}
