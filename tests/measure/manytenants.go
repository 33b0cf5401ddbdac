package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/load"
	"github.com/kvd-io/kvd/tests/internal/probe"
)

// timedTenants is the number of tenants whose creation time is measured. These tenants are created
// last, one at a time.
const timedTenants = 10

// manyTenants measures the cost of a thousand tenants on three members:
//
//   - the time to create a tenant
//   - memory, file descriptors and CPU while the tenants are idle
//   - the effect of a noisy neighbor on a quiet tenant
//   - the time until all tenants serve again after all members are killed
//
// It fails if any written data is lost.
//
// With -heavy, it instead sends the heaviest requests that the API allows to one tenant. It then
// checks that tenant's throughput, a quiet tenant's latency and the members' peak memory.
//
// With -control-planes, it instead simulates a Kubernetes control plane in each of many tenants,
// and checks that kvd's admission control rejects no request.
func manyTenants(opts *cluster.Options) func(context.Context) error {
	r := &tenantRun{idleOptions: idleFlags(25*time.Second, 20*time.Second)}
	flag.IntVar(&r.tenants, "tenants", 1000, "number of tenants")
	heavy := flag.Bool("heavy", false, "check only heavy requests and their neighbors, on members with 512 MiB of memory")
	planes := flag.Int("control-planes", 0, "run only this `number` of tenants, each like a small Kubernetes control plane")
	etcd := flag.String("etcd", "", "with -control-planes, give each one its own cluster of this etcd `binary` instead")
	loads := flag.String("loads", allLoads, "the kinds of requests for -heavy")
	flag.DurationVar(&r.phase, "phase", 5*time.Second, "how long to measure each of them")
	flag.IntVar(&r.rounds, "rounds", 3, "how often to measure each of them; the goals apply to all rounds together")
	flag.IntVar(&r.nice, "nice", 19, "the nice value of the process that sends them")
	flag.IntVar(&r.owner, "owner", 1, "the `index` of the member that owns the busy tenants' shards; member 0 receives the requests")
	flag.IntVar(&opts.Members, "members", opts.Members, "number of members")
	sendTo := flag.String("send-to", "", "internal: send one load to the member at this loopback `address`")
	sendAs := flag.Int("send-as", noisyTenant, "internal: the `number` of the tenant for -send-to")
	return func(ctx context.Context) error {
		timeout := 20 * time.Minute
		if *heavy {
			timeout *= time.Duration(r.rounds)
		}
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		switch {
		case *sendTo != "":
			return sendLoad(ctx, *loads, *sendTo, *sendAs, r.phase)
		case r.rounds < 1:
			return errors.New("-rounds must be at least 1")
		case *heavy:
			r.owner = min(max(r.owner, 0), opts.Members-1)
			return r.heavy(ctx, *opts, strings.Split(*loads, ","))
		case *planes > 0 && *etcd != "":
			header(fmt.Sprint(*planes, " control planes on as many etcd clusters"), "")
			return r.separateClusters(ctx, cluster.Options{Binary: *etcd, Members: opts.Members}, *planes)
		case *planes > 0:
			header(fmt.Sprint(*planes, " control planes on three members"), "")
			return r.run(ctx, *opts, func(ctx context.Context) error { return r.controlPlanes(ctx, *planes) })
		case r.tenants < timedTenants:
			return fmt.Errorf("-tenants must be at least %d", timedTenants)
		}
		header(fmt.Sprint(r.tenants, " tenants on three members"), "")
		return r.run(ctx, *opts, r.create, r.unused, r.list, r.watched, r.list, r.rateLimited, r.restartOne, r.killAll)
	}
}

// tenantRun is a cluster with tenants, and the options of its measurement.
type tenantRun struct {
	testbed
	*idleOptions
	admin                        kvdpb.TenantAdminClient
	tenants, nice, owner, rounds int
	phase                        time.Duration
}

// run runs steps on a new cluster.
func (r *tenantRun) run(ctx context.Context, opts cluster.Options, steps ...func(context.Context) error) error {
	return withCluster(ctx, opts, []string{"--tenant-domain=" + cluster.TenantDomain, "--enable-pprof"}, func(b testbed) error {
		r.testbed, r.admin = b, kvdpb.NewTenantAdminClient(b.cli.ActiveConnection())
		for _, step := range steps {
			if err := step(ctx); err != nil {
				return err
			}
		}
		return nil
	})
}

func tenantName(i int) string { return fmt.Sprint("t", i) }

// connect returns a client of tenant i at one member.
func (r *tenantRun) connect(i int) (*clientv3.Client, error) {
	return r.TenantClient(tenantName(i), nil, r.Members[i%len(r.Members)])
}

// with opens a client of tenant i, passes the client to the given function, and closes it
// afterward.
func (r *tenantRun) with(i int, use func(*clientv3.Client) error) error {
	cli, err := r.connect(i)
	if err != nil {
		return err
	}
	defer cli.Close()
	if err := use(cli); err != nil {
		return fmt.Errorf("tenant %s: %w", tenantName(i), err)
	}
	return nil
}

// createOne creates tenant i and writes its first key.
func (r *tenantRun) createOne(ctx context.Context, i int) error {
	if _, err := r.admin.Create(ctx, &kvdpb.TenantCreateRequest{Name: tenantName(i)}); err != nil {
		return err
	}
	return r.with(i, func(cli *clientv3.Client) error {
		_, err := cli.Put(ctx, "name", tenantName(i))
		return err
	})
}

func (r *tenantRun) create(ctx context.Context) error {
	began := time.Now()
	if err := load.Each(ctx, r.tenants-timedTenants, 4, r.createOne); err != nil {
		return err
	}
	var took []time.Duration
	for i := r.tenants - timedTenants; i < r.tenants; i++ {
		began := time.Now()
		if err := r.createOne(ctx, i); err != nil {
			return err
		}
		took = append(took, since(began))
	}
	last := load.Sorted(took)
	row("create all, four at a time", since(began))
	row("create one of the last, including its first put", fmt.Sprintf("%v, at most %v", last.Quantile(0.5), last.Quantile(1)))
	return nil
}

// unused prints the members' resource use while no client is connected to any tenant.
func (r *tenantRun) unused(ctx context.Context) error { return r.printIdle(ctx, "without clients") }

// watched measures the members' resource use while each tenant has one client with an open watch,
// like an idle Kubernetes API server.
func (r *tenantRun) watched(ctx context.Context) (err error) {
	clients := make([]*clientv3.Client, r.tenants)
	for i := range clients {
		if clients[i], err = r.connect(i); err != nil {
			return err
		}
		defer clients[i].Close()
	}
	// Open the watches with the outer context, because they must stay open after load.Each has
	// returned and canceled its own context.
	if err := load.Each(ctx, r.tenants, 16, func(_ context.Context, i int) error {
		if first := <-clients[i].Watch(ctx, "name", clientv3.WithCreatedNotify()); !first.Created {
			return fmt.Errorf("cannot watch tenant %s: %w", tenantName(i), cmp.Or(first.Err(), ctx.Err()))
		}
		return nil
	}); err != nil {
		return err
	}
	return r.printIdle(ctx, "with one watching client per tenant")
}

func (r *tenantRun) printIdle(ctx context.Context, how string) error {
	u, err := r.idle(ctx, *r.idleOptions)
	if err != nil {
		return err
	}
	var mean float64
	for _, cores := range u.cores {
		mean += cores / float64(len(u.cores))
	}
	row("CPU of an idle member, "+how, fmt.Sprintf("%.2f cores", mean))
	row("memory of the largest member", fmt.Sprint(u.rss/1e6, " MB"))
	row("most file descriptors of a member", u.fds)
	return nil
}

// list measures the requests that inspect all tenants.
func (r *tenantRun) list(ctx context.Context) error {
	began := time.Now()
	list, err := r.admin.List(ctx, &kvdpb.TenantListRequest{})
	if all := list.GetTenants(); err != nil || len(all) != r.tenants || all[0].Trouble != "" {
		return errors.Join(err, fmt.Errorf("the list has %d tenants, and begins with %v", len(all), all[:min(len(all), 1)]))
	}
	row("`kvctl tenant list`", since(began))
	began = time.Now()
	status, err := kvdpb.NewShardAdminClient(r.cli.ActiveConnection()).Status(ctx, &kvdpb.StatusRequest{})
	if err != nil || len(status.Problems) > 0 {
		return errors.Join(err, fmt.Errorf("the status has the problems %v", status.GetProblems()))
	}
	row("`kvctl status`", since(began))
	return nil
}

func (r *tenantRun) restartOne(ctx context.Context) error {
	m, began := r.Members[0], time.Now()
	if err := m.Stop(ctx); err != nil {
		return err
	}
	row("a member stops", since(began))
	began = time.Now()
	if err := m.Restart(ctx); err != nil {
		return err
	}
	if err := probe.Until(ctx, 100*time.Millisecond, m.Readiness); err != nil {
		return err
	}
	row("the member is ready again", since(began))
	return nil
}

func (r *tenantRun) killAll(ctx context.Context) error {
	if err := r.KillAll(); err != nil {
		return err
	}
	began := time.Now()
	if err := r.StartAll(ctx); err != nil {
		return err
	}
	read := func(ctx context.Context, i int) error {
		return r.with(i, func(cli *clientv3.Client) error {
			var resp *clientv3.GetResponse
			err := probe.Until(ctx, 100*time.Millisecond, func(ctx context.Context) (err error) {
				resp, err = cli.Get(ctx, "name")
				return err
			})
			if err == nil && (len(resp.Kvs) != 1 || string(resp.Kvs[0].Value) != tenantName(i)) {
				return fmt.Errorf("its key was lost or changed: %v", resp.Kvs)
			}
			return err
		})
	}
	// Read from the last tenant first. After a restart, that tenant would normally be started last.
	// The read therefore measures how quickly kvd starts a tenant when a client requests it.
	if err := read(ctx, r.tenants-1); err != nil {
		return err
	}
	row("after all members were killed, a requested tenant serves", since(began))
	if err := load.Each(ctx, r.tenants, 16, read); err != nil {
		return err
	}
	row("all tenants serve", since(began))
	return nil
}
