package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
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

// controlPlane simulates the Kubernetes control plane of one tenant. It holds one etcd client for
// each kind of resource.
type controlPlane []*clientv3.Client

func kindPrefix(kind int) string { return fmt.Sprintf("/registry/%d/", kind) }

// controlPlanes simulates a Kubernetes control plane in each of n tenants. It restarts a member,
// and then makes all control planes list all their objects at once. It fails if a list request
// fails, or if kvd's admission control has rejected any request.
func (r *tenantRun) controlPlanes(ctx context.Context, n int) error {
	if err := load.Each(ctx, n, 4, r.createOne); err != nil {
		return err
	}
	running, stop := context.WithCancel(ctx)
	defer stop()
	planes, err := r.measurePlanes(running, n, r.Members, func(i, kind int) (*clientv3.Client, error) {
		return r.TenantClient(tenantName(i), nil, r.Members[(i+kind)%len(r.Members)])
	})
	if err != nil {
		return err
	}
	// Check the counters of rejected requests before restarting a member, because the restart
	// resets them.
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

// separateClusters starts n separate clusters, and simulates one Kubernetes control plane on each.
// The result is a baseline for running the same control planes as tenants of one cluster.
func (r *tenantRun) separateClusters(ctx context.Context, opts cluster.Options, n int) error {
	var clusters []*cluster.Cluster
	var members []*cluster.Member
	for range n {
		c, err := cluster.Start(ctx, opts)
		if err != nil {
			return err
		}
		defer c.Close()
		clusters, members = append(clusters, c), append(members, c.Members...)
	}
	running, stop := context.WithCancel(ctx)
	defer stop()
	_, err := r.measurePlanes(running, n, members, func(i, kind int) (*clientv3.Client, error) {
		return clusters[i].Client(clusters[i].Members[(i+kind)%opts.Members])
	})
	return err
}

// dialKind returns the etcd client that the i-th simulated Kubernetes control plane uses for one
// kind of resource.
type dialKind func(i, kind int) (*clientv3.Client, error)

// measurePlanes starts n simulated Kubernetes control planes, which run until ctx ends. It prints
// their update rate, and the CPU and memory use of the given servers.
func (r *tenantRun) measurePlanes(ctx context.Context, n int, servers []*cluster.Member, dial dialKind) ([]controlPlane, error) {
	planes := make([]controlPlane, n)
	if err := load.Each(ctx, n, 4, func(_ context.Context, i int) error { return planes[i].start(ctx, i, dial) }); err != nil {
		return nil, err
	}
	value := string(random(objectBytes))
	var updated atomic.Int64
	load.New(ctx).Loop(n, updateInterval, func(i, round int) error {
		kind := round % resourceKinds
		// Updates may fail while a member restarts.
		if _, err := planes[i][kind].Put(ctx, kindPrefix(kind)+"0", value); err == nil {
			updated.Add(1)
		}
		return nil
	})
	timeutil.Sleep(ctx, r.phase)
	began, before := time.Now(), updated.Load()
	u, err := testbed{Cluster: &cluster.Cluster{Members: servers}}.idle(ctx, idleOptions{duration: r.phase})
	if err != nil {
		return nil, err
	}
	row("updates per second", fmt.Sprintf("%.0f", float64(updated.Load()-before)/time.Since(began).Seconds()))
	var cores float64
	var memory int64
	for i, m := range servers {
		bytes, err := processMemory(m, "smaps_rollup", "Pss") // counts the shared program text once
		if err != nil {
			return nil, err
		}
		cores, memory = cores+u.cores[i], memory+bytes
	}
	row("CPU cores of all members", fmt.Sprintf("%.2f", cores))
	row("memory of all members", fmt.Sprint(memory>>20, " MiB"))
	return planes, nil
}

// start connects the clients of control plane i, which are closed when ctx ends.
func (plane *controlPlane) start(ctx context.Context, i int, dial dialKind) error {
	for kind := range resourceKinds {
		cli, err := dial(i, kind)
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
