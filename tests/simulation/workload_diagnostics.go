package simulation

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/traffic"
)

// diagnoses are calls that inspect a running cluster. Each returns an error unless the response is
// correct for a healthy, idle cluster.
var diagnoses = []func(ctx context.Context, r *round, m *member) error{
	func(ctx context.Context, _ *round, m *member) error {
		count, err := m.cli.Get(ctx, traffic.Begin, clientv3.WithPrefix(), clientv3.WithCountOnly())
		if err != nil {
			return err
		}
		space, err := m.admin().Space(ctx, &kvdpb.SpaceRequest{Prefix: []byte(traffic.Begin)})
		if err == nil && !space.Estimated && space.GetTotal().GetKeys() != count.Count {
			err = fmt.Errorf("the space report has {%v} for %d keys", space.Total, count.Count)
		}
		return err
	},
	func(ctx context.Context, r *round, m *member) error {
		watches, err := m.admin().Watches(ctx, &kvdpb.WatchesRequest{})
		if err == nil && watches.Total < uint64(r.initialMembers) {
			err = fmt.Errorf("%d watches are listed, and each of %d members has one", watches.Total, r.initialMembers)
		}
		return err
	},
	func(ctx context.Context, _ *round, m *member) error {
		_, err := m.maintenance().Hash(ctx, &pb.HashRequest{})
		return err
	},
	func(ctx context.Context, _ *round, m *member) error {
		return errors.Join(m.probe(ctx, "/livez"), m.probe(ctx, "/readyz"), m.probe(ctx, "/health"))
	},
	inspectLease,
}

// diagnose calls random diagnostic APIs during faults. The calls may fail, but must not harm the
// member.
func diagnose(r *round) {
	r.repeat("diagnoses", func(ctx context.Context, rng *rand.Rand, _ int) error {
		return pick(rng, diagnoses)(ctx, r, pick(rng, r.gateways()))
	})
}

func checkDiagnoses(r *round) {
	for _, diagnosis := range diagnoses {
		m := pick(r.rng, r.gateways())
		r.until(recoveryTimeout, "a diagnosis through "+m.Name+" is right", func(ctx context.Context) error { return diagnosis(ctx, r, m) })
	}
}

// inspectLease checks that a lease is listed with its keys, which are in different shards.
func inspectLease(ctx context.Context, _ *round, m *member) error {
	lease, err := m.cli.Grant(ctx, traffic.MaxLeaseTTL)
	if err != nil {
		return err
	}
	first, last, attach := fmt.Sprint("d/", lease.ID), fmt.Sprint("y/", lease.ID), clientv3.WithLease(lease.ID)
	_, put := m.cli.Txn(ctx).Then(clientv3.OpPut(first, "", attach), clientv3.OpPut(last, "", attach)).Commit()
	life, read := m.cli.TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys())
	all, list := m.admin().Leases(ctx, &kvdpb.LeasesRequest{Keys: true})
	_, revoke := m.cli.Revoke(ctx, lease.ID)
	if err := errors.Join(put, read, list, revoke); err != nil {
		return err
	}
	listed := slices.ContainsFunc(all.Leases, func(l *kvdpb.LeaseState) bool { return l.Id == int64(lease.ID) && l.KeyCount == 2 })
	if len(life.Keys) != 2 || !listed {
		return fmt.Errorf("lease %d has two keys, but TimeToLive returns %q and the list is {%v}", lease.ID, life.Keys, all)
	}
	return nil
}
