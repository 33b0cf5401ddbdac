package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/internal/load"
	"github.com/kvd-io/kvd/tests/internal/probe"
)

// A small Kubernetes control plane has one connection and one watch for each kind of resource. It
// renews a lease, and updates an object every updateInterval.
const (
	resourceKinds  = 60
	objectsPerKind = 10
	objectBytes    = 4 << 10
	updateInterval = 200 * time.Millisecond
)

// controlPlane is the clients of one tenant, one for each kind of resource.
type controlPlane []*clientv3.Client

func kindPrefix(kind int) string { return fmt.Sprintf("/registry/%d/", kind) }

// controlPlanes runs a control plane in each of n tenants, restarts a member, and has all of them
// list everything at once. It fails if a list fails, or if admission has rejected anything.
func (r *tenantRun) controlPlanes(ctx context.Context, n int) error {
	if err := load.Each(ctx, n, 4, r.createOne); err != nil {
		return err
	}
	running, stop := context.WithCancel(ctx)
	updates := load.New(running)
	defer updates.Stop() // updates may fail while the member restarts
	defer stop()
	planes := make([]controlPlane, n)
	for i := range planes {
		if err := r.startControlPlane(running, i, &planes[i]); err != nil {
			return fmt.Errorf("tenant %s: %w", tenantName(i), err)
		}
	}
	value := string(random(objectBytes))
	updates.Loop(n, updateInterval, func(i, round int) error {
		kind := round % resourceKinds
		_, err := planes[i][kind].Put(running, kindPrefix(kind)+"0", value)
		return err
	})
	u, err := r.idle(ctx, idleOptions{settle: r.phase, duration: r.phase})
	if err != nil {
		return err
	}
	row("CPU cores of each member", fmt.Sprintf("%.2f", u.cores))
	// A restart resets the member's counters.
	if err := cmp.Or(r.checkRejections(ctx), r.restartOne(ctx)); err != nil {
		return err
	}
	began := time.Now()
	if err := load.Each(ctx, n*resourceKinds, n*resourceKinds, func(ctx context.Context, i int) error {
		resp, err := planes[i%n][i/n].Get(ctx, kindPrefix(i/n), clientv3.WithPrefix())
		if err == nil && len(resp.Kvs) != objectsPerKind {
			err = fmt.Errorf("a list has %d objects instead of %d", len(resp.Kvs), objectsPerKind)
		}
		return err
	}); err != nil {
		return err
	}
	row("all tenants have listed everything", since(began))
	peak, err := r.peakMemory()
	row("peak memory of the largest member", fmt.Sprint(peak>>20, " MiB"))
	return errors.Join(err, r.checkRejections(ctx))
}

// startControlPlane connects the clients of tenant i, which are closed when ctx ends.
func (r *tenantRun) startControlPlane(ctx context.Context, i int, plane *controlPlane) error {
	for kind := range resourceKinds {
		cli, err := r.TenantClient(tenantName(i), nil, r.Members[(i+kind)%len(r.Members)])
		if err != nil {
			return err
		}
		context.AfterFunc(ctx, func() { _ = cli.Close() })
		*plane = append(*plane, cli)
		var puts []clientv3.Op
		for object := range objectsPerKind {
			puts = append(puts, clientv3.OpPut(fmt.Sprint(kindPrefix(kind), object), string(random(objectBytes))))
		}
		if _, err := cli.Txn(ctx).Then(puts...).Commit(); err != nil {
			return err
		}
		go discard(cli.Watch(ctx, kindPrefix(kind), clientv3.WithPrefix(), clientv3.WithPrevKV()))
	}
	lease, err := (*plane)[0].Grant(ctx, 15)
	if err != nil {
		return err
	}
	renewals, err := (*plane)[0].KeepAlive(ctx, lease.ID)
	if err == nil {
		go discard(renewals)
	}
	return err
}

func discard[T any](all <-chan T) {
	for range all {
		continue
	}
}

func (r *tenantRun) checkRejections(ctx context.Context) (rejected error) {
	var list *kvdpb.TenantListResponse
	if err := probe.Until(ctx, 100*time.Millisecond, func(ctx context.Context) (err error) {
		list, err = r.admin.List(ctx, &kvdpb.TenantListRequest{})
		return err
	}); err != nil {
		return err
	}
	for _, t := range list.Tenants {
		for _, seat := range t.Seats {
			for _, n := range seat.Report.GetAdmission() {
				if n.Rejections > 0 {
					rejected = errors.Join(rejected, fmt.Errorf("tenant %s on %s: %d rejections for %s", t.Tenant.Name, seat.HostName, n.Rejections, n.Reason))
				}
			}
		}
	}
	return rejected
}
