package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/load"
)

const (
	// These are the intervals between the puts of the tenants that run next to the heavily loaded
	// one. The quiet tenant, whose latency is measured, uses quietInterval. The nearly idle (light)
	// tenants use lightInterval.
	quietInterval = 4 * time.Millisecond
	lightInterval = 300 * time.Millisecond

	// memoryLimit is the memory that no member may exceed under heavy requests.
	memoryLimit = 512 << 20
)

// heavy sends each kind of load to a tenant without rate limits. It measures that tenant's
// throughput, and the latency of another tenant that sends only small puts. It fails if the
// throughput is too low, or if the latency or a member's memory use is too high.
func (r *tenantRun) heavy(ctx context.Context, opts cluster.Options, kinds []string) (failed error) {
	header("Load", "Alone", "Next to light tenants", "Next to the quiet tenant", "Next to a busy tenant",
		"Quiet p99 alone", "Quiet p99 with load", "Peak memory")
	// Use the memory settings that kvd would select in a cgroup that is limited to memoryLimit
	// bytes.
	opts.Env = []string{fmt.Sprint("GOMEMLIMIT=", memoryLimit/4*3)}
	opts.Args = append(opts.Args, fmt.Sprint("--block-cache-bytes=", memoryLimit/6), fmt.Sprint("--memtable-bytes=", memoryLimit/12))
	for _, kind := range kinds {
		if err := r.checkLoad(ctx, opts, kind); err != nil {
			failed = errors.Join(failed, fmt.Errorf("load %s: %w", kind, err))
		}
	}
	return failed
}

// checkLoad measures one kind of load r.rounds times, each time on a new cluster, and checks the
// goals for all rounds together. A single round is unreliable on a shared virtual machine, whose
// speed can halve between two phases.
func (r *tenantRun) checkLoad(ctx context.Context, opts cluster.Options, kind string) error {
	var total heavyResult
	for i := range r.rounds {
		var round heavyResult
		if err := r.run(ctx, opts, r.fillTenants, func(ctx context.Context) error { return r.measureLoad(ctx, kind, &round) }); err != nil {
			return err
		}
		if r.rounds > 1 {
			round.print(fmt.Sprintf("%s, round %d", kind, i+1))
		}
		total.add(&round)
	}
	total.print(kind)
	return total.missedGoals()
}

func (r *tenantRun) fillTenants(ctx context.Context) error {
	return load.Each(ctx, 3, 1, func(ctx context.Context, i int) error {
		if err := r.createOne(ctx, i); err != nil || i == quietTenant {
			return err
		}
		return r.with(i, func(cli *clientv3.Client) error {
			if err := setOwner(ctx, cli, r.Members[r.owner].Name); err != nil {
				return err
			}
			return fill(ctx, cli)
		})
	})
}

// setOwner transfers a tenant's shards to the named member. Both busy tenants need the same owner.
// The members share this machine's CPUs, so the kernel would favor a tenant whose work is spread
// over more members, whatever admission control does.
func setOwner(ctx context.Context, cli *clientv3.Client, name string) error {
	members, err := cli.MemberList(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(members.Members, func(m *pb.Member) bool { return m.Name == name })
	if i < 0 {
		return fmt.Errorf("the tenant has no member %s", name)
	}
	admin := kvdpb.NewShardAdminClient(cli.ActiveConnection())
	list, err := admin.List(ctx, &kvdpb.ShardListRequest{})
	for _, s := range list.GetShards() {
		if _, err := admin.Transfer(ctx, &kvdpb.ShardTransferRequest{Id: s.Id, MemberId: members.Members[i].ID}); err != nil {
			return err
		}
	}
	return err
}

// measureLoad measures one kind of load on a tenant, both alone and next to neighbors with
// different loads. It stores the results in h.
func (r *tenantRun) measureLoad(ctx context.Context, kind string, h *heavyResult) (err error) {
	send := func(tenant int, into *loadResult) func() error {
		return func() error { return r.send(ctx, kind, tenant, into) }
	}
	puts := func(tenant int, interval time.Duration, into *load.Latencies) func() error {
		return func() (err error) {
			timeutil.Sleep(ctx, warmUp)
			*into, err = r.timePuts(ctx, tenant, interval, r.phase)
			return err
		}
	}
	// Both baselines come before any phase that causes throttling.
	phases := [][]func() error{
		{puts(quietTenant, quietInterval, &h.quietAlone)},
		{send(otherTenant, &h.otherAlone)},
		{send(noisyTenant, &h.pair[0]), send(otherTenant, &h.pair[1])},
		{send(noisyTenant, &h.alone)},
		{send(noisyTenant, &h.nextToLight), puts(quietTenant, lightInterval, new(load.Latencies)), puts(otherTenant, lightInterval, new(load.Latencies))},
		{send(noisyTenant, &h.nextToQuiet), puts(quietTenant, quietInterval, &h.quietLoaded), func() error { return r.profileLoad(ctx, kind) }},
	}
	if slices.Contains(strings.Split(faultyLoads, ","), kind) {
		sendFaulty := func() error { return r.send(ctx, kind+faulty, noisyTenant, new(loadResult)) }
		phases = append(phases, []func() error{sendFaulty, puts(quietTenant, quietInterval, &h.quietWithFaulty)})
	}
	for _, phase := range phases {
		var together errgroup.Group
		for _, f := range phase {
			together.Go(f)
		}
		if err := together.Wait(); err != nil {
			return err
		}
	}
	h.peakMemory, err = r.peakMemory()
	return err
}

// send sends one kind of load to a tenant for the duration r.phase. The load generator runs in a
// separate process, by default at the lowest CPU priority, because real clients do not compete with
// the members for CPU.
func (r *tenantRun) send(ctx context.Context, kind string, tenant int, result *loadResult) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	// Send the load to the first member, because the quiet tenant's client also uses that member.
	address := strings.TrimPrefix(r.Members[0].ClientURL, "http://")
	sender := exec.CommandContext(ctx, "nice", "-n", fmt.Sprint(r.nice), self,
		"manytenants", "-loads", kind, "-send-to", address, "-send-as", fmt.Sprint(tenant), "-phase", r.phase.String())
	sender.Stderr = os.Stderr
	out, err := sender.Output()
	if err != nil {
		return err
	}
	return json.Unmarshal(out, result)
}

func (r *tenantRun) profileLoad(ctx context.Context, kind string) error {
	if r.profileDir == "" {
		return nil
	}
	timeutil.Sleep(ctx, warmUp)
	dir := r.profileDir + "/" + kind
	return r.Members[0].Profiles(ctx, dir, fmt.Sprint("profile?seconds=", max(int(r.phase.Seconds())-1, 1)), "heap")
}

// peakMemory returns the largest resident memory that any member has had.
func (r *tenantRun) peakMemory() (peak int64, err error) {
	for _, m := range r.Members {
		bytes, err := processMemory(m, "status", "VmHWM")
		if err != nil {
			return 0, err
		}
		peak = max(peak, bytes)
	}
	return peak, nil
}

// processMemory returns a field, in bytes, of one of a member's files in /proc.
func processMemory(m *cluster.Member, file, field string) (int64, error) {
	if !m.Running() {
		return 0, fmt.Errorf("member %s has exited", m.Name)
	}
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", m.Pid(), file))
	match := regexp.MustCompile(field + `:\s+(\d+) kB`).FindSubmatch(text)
	if match == nil {
		return 0, errors.Join(fmt.Errorf("cannot read the memory of member %s", m.Name), err)
	}
	kb, _ := strconv.ParseInt(string(match[1]), 10, 64) // cannot fail: the pattern matches only digits
	return kb << 10, nil
}
