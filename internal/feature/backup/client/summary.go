package client

import (
	"context"
	"math"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/backup/etcdfile"
	tenantclient "github.com/kvd-io/kvd/internal/feature/tenant/client"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// summary is a fingerprint of the keys, auth state and leases in a snapshot file or a running
// tenant. It is used to compare the two.
type summary struct {
	// keys is the hash that HashKV computes.
	keys         uint32
	authEnabled  bool
	authRevision uint64
	leases       map[int64]bool
}

// query summarizes a tenant's keys at a revision, and its present users and leases.
func (s *summary) query(ctx context.Context, conn tenantclient.Conn, revision int64) error {
	hash, err := etcdserverpb.NewMaintenanceClient(conn).HashKV(ctx, &etcdserverpb.HashKVRequest{Revision: revision})
	if err != nil {
		return err
	}
	auth, err := etcdserverpb.NewAuthClient(conn).AuthStatus(ctx, &etcdserverpb.AuthStatusRequest{})
	if err != nil {
		return err
	}
	*s = summary{hash.Hash, auth.Enabled, auth.AuthRevision, map[int64]bool{}}
	leases, err := etcdserverpb.NewLeaseClient(conn).LeaseLeases(ctx, &etcdserverpb.LeaseLeasesRequest{}, grpc.MaxCallRecvMsgSize(math.MaxInt32))
	for _, l := range leases.GetLeases() {
		s.leases[l.ID] = true
	}
	return err
}

// read summarizes a snapshot file.
func (s *summary) read(ctx context.Context, path string) error {
	file, err := etcdfile.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	contents, err := file.Contents(ctx)
	if err != nil {
		return err
	}
	*s = summary{0, contents.Auth.Enabled, contents.Auth.Revision, map[int64]bool{}}
	if err := file.Leases(ctx, func(l etcdfile.Lease) error {
		s.leases[l.ID] = true
		return nil
	}); err != nil {
		return err
	}
	sums := etcdfile.NewKeyMap[uint32]()
	return file.Rows(ctx, func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		old, _ := sums.Get(kv.Key)
		own := uint32(0)
		if !rev.Tombstone && len(kv.Key) > 0 {
			own = mvcc.StateSum(&mvcc.Version{
				Key: keyspace.AppendUser(nil, kv.Key), Value: kv.Value, Revision: rev.Main, Create: kv.Create, Version: kv.Version, Lease: kv.Lease,
			})
		}
		sums.Set(kv.Key, own)
		s.keys += own - old
		return nil
	})
}
