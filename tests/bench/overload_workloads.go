package main

import (
	"context"
	"fmt"
	"math/rand/v2"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"
)

// overloadWorkloads lists the workloads of the overload benchmark.
var overloadWorkloads = []string{"put", "txn", "txn-spread", "lease", "lock"}

const (
	// leaseTTL is the TTL in the lease workload, in seconds. The leases of failed operations expire
	// during the recovery, as they would in production.
	leaseTTL = 10
	// sessionTTL is the TTL of the leases that hold locks, in seconds. It outlasts the benchmark.
	sessionTTL = 3600
)

// newOperation returns a workload's operation. Operations use the connections in rotation.
func newOperation(ctx context.Context, workload string, conns []*grpc.ClientConn, cfg loadConfig) (operation, error) {
	value := make([]byte, cfg.valueBytes)
	for i := range value {
		value[i] = byte(rand.Uint32())
	}
	conn := func(n int) *grpc.ClientConn { return conns[n%len(conns)] }
	key := func(n, offset int) []byte {
		return benchKey((int(rand.NewPCG(uint64(n), 7).Uint64()>>33) + offset) % cfg.keys)
	}
	ownKey := func(n int) []byte { return fmt.Appendf(key(n, 0), "/%d", n) }
	switch workload {
	case "put":
		return func(ctx context.Context, n int) error {
			_, err := pb.NewKVClient(conn(n)).Put(ctx, &pb.PutRequest{Key: key(n, 0), Value: value})
			return err
		}, nil
	case "lease":
		return func(ctx context.Context, n int) error {
			leases := pb.NewLeaseClient(conn(n))
			lease, err := leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: leaseTTL})
			if err != nil {
				return err
			}
			if _, err := pb.NewKVClient(conn(n)).Put(ctx, &pb.PutRequest{Key: ownKey(n), Value: value, Lease: lease.ID}); err != nil {
				return err
			}
			_, err = leases.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: lease.ID})
			return err
		}, nil
	case "lock":
		sessions := make([]int64, len(conns))
		for i := range sessions {
			lease, err := pb.NewLeaseClient(conn(i)).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: sessionTTL})
			if err != nil {
				return nil, fmt.Errorf("granting a lease for locks: %w", err)
			}
			sessions[i] = lease.ID
		}
		// Each operation has its own lock. One failed unlock would block a shared lock.
		return func(ctx context.Context, n int) error {
			locks := v3lockpb.NewLockClient(conn(n))
			held, err := locks.Lock(ctx, &v3lockpb.LockRequest{Name: ownKey(n), Lease: sessions[n%len(sessions)]})
			if err != nil {
				return err
			}
			_, err = locks.Unlock(ctx, &v3lockpb.UnlockRequest{Key: held.Key})
			return err
		}, nil
	}
	put := func(key []byte) *pb.RequestOp {
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: value}}}
	}
	return func(ctx context.Context, n int) error {
		_, err := pb.NewKVClient(conn(n)).Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{put(key(n, 0)), put(key(n, cfg.keys/2))}})
		return err
	}, nil
}
