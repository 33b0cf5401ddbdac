package cluster

import (
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/lease"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/router"
)

func (c *Cluster) openLeases() {
	// As in etcd, the minimum TTL is one and a half election timeouts, counted in heartbeats.
	ticks := c.Config.ElectionTimeout / c.Config.HeartbeatInterval
	c.Leases = lease.New(lease.Config{
		Router: leaseRouter{c.Router}, Memory: c.Memory, Observer: &c.hooks,
		MinTTL: 3 * ticks / 2 * c.Config.HeartbeatInterval, RequestTimeout: c.Config.RequestTimeout(), Logger: c.Log.Named("lease"),
	})
	c.OnClose(c.Leases.Close)
	c.Auth.SetLeaseKeys(func(ctx context.Context, id int64) ([][]byte, error) {
		keys, err := c.Leases.Keys(ctx, id)
		if errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) {
			return nil, nil
		}
		return keys, err
	})
}

// leaseRouter deletes the keys of a lease without a permission check. The client's permissions were
// checked when it attached the keys or revoked the lease.
type leaseRouter struct{ *router.Router }

func (r leaseRouter) Txn(ctx context.Context, req *pb.TxnRequest) (*pb.TxnResponse, error) {
	return r.Router.Txn(auth.Exempt(ctx), req)
}

func (r leaseRouter) TxnIf(ctx context.Context, req *pb.TxnRequest, check func(context.Context) error) (int64, error) {
	return r.Router.TxnIf(auth.Exempt(ctx), req, check)
}

func (r leaseRouter) DeleteLeased(
	ctx context.Context, id int64, spans []keyspace.Span, check func(context.Context) error,
) (int64, error) {
	return r.Router.DeleteLeased(auth.Exempt(ctx), id, spans, check)
}
