package chaos

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/history"
	"github.com/kvd-io/kvd/tests/traffic"
)

const (
	// snapshotEntries is the number of entries after which a shard's Raft log is truncated. It is
	// low, so that a member that was down needs a snapshot.
	snapshotEntries = 200
	catchUpEntries  = 20
	maxSplits       = 5
	// requestInterval is the interval between a client's requests. All clients together send a few
	// hundred requests per second.
	requestInterval = 10 * time.Millisecond
	// defaultRecovery is the allowed recovery time on an idle machine after all faults are healed.
	defaultRecovery = 10 * time.Second
	// minResponses and minWatches are the minimum numbers of responses and watches that a round
	// must record for its checks to be meaningful.
	minResponses, minWatches = 100, 20
)

// Config configures one round of fault injection; see [Run].
type Config struct {
	// Binary is the server to test.
	Binary string
	// Seed determines all random choices.
	Seed uint64
	// Faults is the duration of the fault injection. The whole call of [Run] takes about 15 s
	// longer.
	Faults time.Duration
	// Recovery is the allowed recovery time after all faults are healed. 0 means 10 s.
	Recovery time.Duration
	// Only lists the names of the faults to choose from. If it is empty, all faults are used.
	Only []string
	// Args are additional flags for every member.
	Args []string
	// Connect creates the clients whose requests are recorded and checked, given the endpoints of
	// all members. If it is nil, the round uses stock clients that each connect to one member.
	Connect func(endpoints []string) (*clientv3.Client, error)
	// Log reports each event.
	Log func(format string, args ...any)

	// spread gives neighboring shards different owners before the load starts.
	spread bool
}

// Result summarizes a round of fault injection that passed all checks.
type Result struct {
	Report  history.Report
	Watches int
	// OneShard is set if the server rejected cross-shard transactions.
	OneShard bool
	// Held is the total time for which each fault was active, by name.
	Held map[string]time.Duration
	// Missing is the reason why disk faults were unavailable, or empty.
	Missing string
}

// Names returns the names of all faults.
func Names() []string {
	var names []string
	for _, f := range faults {
		names = append(names, f.name)
	}
	return names
}

// workload is a function that sends requests until stop is closed. Requests for the keys that
// package traffic uses must be recorded in the history that is checked afterward. Requests for
// other keys need not be recorded.
type workload func(ctx context.Context, r *round, stop <-chan struct{}) error

// round is the state of one call to [Run]: the cluster, its clients and the faults injected so far.
type round struct {
	cfg        Config
	load       workload
	cluster    *cluster.Cluster
	disk       *cluster.Disk
	certs      string             // certificate directory, if peers use TLS
	plain      []*clientv3.Client // one per member
	custom     []*clientv3.Client // created by Config.Connect
	ids        map[uint64]*cluster.Member
	traffic    *traffic.Traffic
	clients    []*traffic.Client
	watchers   *traffic.Watchers
	background sync.WaitGroup // tracks the goroutines that run splits, compactions and write bursts
	started    time.Time

	mu struct {
		sync.Mutex
		splits, clients int
		expectedExits   map[int]bool // IDs of the processes that the round stopped or killed
		mayExit         map[*cluster.Member]bool
		unexpectedExits []error
		timeline        []string
	}
}

// Run starts a cluster, injects one round of faults under load, and checks the results. The error
// lists every violated guarantee, and the directory that holds the logs and the recorded history.
func Run(ctx context.Context, cfg Config) (Result, error) { return runWith(ctx, cfg, 3, nil) }

// runWith is like [Run], but takes the number of members and a custom workload. If the workload is
// nil, the clients send the default request mix of package traffic.
func runWith(ctx context.Context, cfg Config, members int, load workload) (Result, error) {
	if cfg.Log == nil {
		cfg.Log = func(string, ...any) {}
	}
	cfg.Recovery = cmp.Or(cfg.Recovery, defaultRecovery)
	rng := rand.New(rand.NewPCG(cfg.Seed, 1))
	r := &round{cfg: cfg, load: load, traffic: traffic.New(), ids: map[uint64]*cluster.Member{}, started: time.Now()}
	r.mu.expectedExits, r.mu.mayExit = map[int]bool{}, map[*cluster.Member]bool{}
	plan, err := makePlan(cfg, rng)
	if err != nil {
		return Result{}, err
	}
	result := Result{Held: map[string]time.Duration{}}
	// Nothing in a round should hang. If something does, the goroutine dump shows where.
	watchdog := time.AfterFunc(cfg.Faults+2*time.Minute+6*cfg.Recovery, func() {
		if r.disk != nil {
			_ = r.disk.Thaw()
		}
		panic(fmt.Sprintf("chaos: the round with seed %d does not end", cfg.Seed))
	})
	defer watchdog.Stop()
	if err := r.createCluster(rng, members, plan, &result); err != nil {
		return result, errors.Join(err, r.close())
	}
	err = r.run(ctx, rng, plan, &result)
	if err != nil {
		err = r.saveEvidence(err)
	}
	return result, errors.Join(err, r.close())
}

// createCluster creates the cluster without starting it.
func (r *round) createCluster(rng *rand.Rand, members int, plan []step, result *Result) error {
	args := []string{
		fmt.Sprintf("--snapshot-count=%d", snapshotEntries), fmt.Sprintf("--snapshot-catchup-entries=%d", catchUpEntries),
		"--watch-progress-notify-interval=300ms", "--enable-pprof",
	}
	// Start with between one and six shards.
	var bounds []string
	for n := rng.IntN(6); n > 0; n-- {
		if at := traffic.Key(1 + rng.IntN(traffic.Keys-1)); !slices.Contains(bounds, at) {
			bounds = append(bounds, at)
		}
	}
	if len(bounds) > 0 {
		slices.Sort(bounds)
		args = append(args, "--initial-split-keys="+strings.Join(bounds, ","))
	}
	r.note("seed %d, flags %q", r.cfg.Seed, args)
	if slices.ContainsFunc(plan, func(s step) bool { return s.has(moveFault) }) {
		members++
	}
	options := cluster.Options{Binary: r.cfg.Binary, Members: members, Network: true, Args: append(args, r.cfg.Args...)}
	if rng.IntN(4) == 0 {
		r.note("peers speak TLS")
		var err error
		if r.certs, err = os.MkdirTemp("", "kvd-chaos-certs-"); err != nil {
			return err
		}
		if options.PeerTLS, err = cluster.NewCerts(r.certs); err != nil {
			return err
		}
	}
	c, err := cluster.New(options)
	if err != nil {
		return err
	}
	r.cluster = c
	if slices.ContainsFunc(plan, func(s step) bool { return s.fault.disk }) {
		m := c.Members[0]
		if r.disk, err = cluster.NewDisk(c.Dir); err != nil {
			result.Missing = err.Error()
			r.note("no faults of disks: %v", err)
			r.disk = nil
		} else {
			m.DataDir = filepath.Join(r.disk.Mount, "data")
		}
	}
	return nil
}

func (r *round) run(ctx context.Context, rng *rand.Rand, plan []step, result *Result) error {
	starting, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for _, m := range r.cluster.Members {
		if err := r.start(m); err != nil {
			return err
		}
	}
	if err := r.cluster.StartAll(starting); err != nil {
		return err
	}
	if err := r.connect(starting); err != nil {
		return err
	}
	if r.cfg.spread {
		if err := r.spreadOwners(starting); err != nil {
			return err
		}
	}
	watching, stopWatching := context.WithCancel(ctx)
	defer stopWatching()
	var names []string
	for _, m := range r.cluster.Members {
		names = append(names, m.Name)
	}
	from, to := "\x00", "\x00"
	if r.load != nil {
		from, to = traffic.Begin, traffic.End
	}
	r.watchers = r.traffic.Watch(watching, from, to, r.plain, names)
	defer r.watchers.Close()
	stop := make(chan struct{})
	var working sync.WaitGroup
	if r.load == nil {
		for _, c := range r.clients {
			working.Go(func() { c.Work(stop, requestInterval) })
		}
		r.useLeases(&working, stop)
	}
	watchRNG := rand.New(rand.NewPCG(r.cfg.Seed, 2))
	working.Go(func() { r.watchers.Come(watching, stop, watchRNG) })
	if err := timeutil.Wait(ctx, 2*time.Second); err != nil {
		return err
	}
	before, err := r.measure(ctx)
	if err != nil {
		return err
	}
	failed := r.executeUnderLoad(ctx, plan, result)
	r.note("healed")
	healed := time.Now()
	serving := r.checkServing(ctx, healed)
	if failed == nil && serving == nil && r.load == nil {
		serving = r.awaitEnoughHistory(ctx)
	}
	close(stop)
	working.Wait()
	r.background.Wait()
	if err := errors.Join(failed, serving); err != nil {
		return errors.Join(err, r.checkHistory(result, false))
	}
	if err := r.checkLeasesExpire(ctx); err != nil {
		return errors.Join(err, r.checkHistory(result, false))
	}
	quiet := r.checkWatchesCaughtUp(ctx, time.Now())
	if err := r.checkHistory(result, quiet == nil); err != nil || quiet != nil {
		return errors.Join(quiet, err)
	}
	if err := r.checkHashes(ctx); err != nil {
		return err
	}
	return r.checkResources(ctx, before, healed)
}

// connect opens one connection to each member, which the watches use, and creates three
// request-sending clients per member.
func (r *round) connect(ctx context.Context) error {
	for i, m := range r.cluster.Members {
		cli, err := r.cluster.Client(m)
		if err != nil {
			return err
		}
		r.plain = append(r.plain, cli)
		if r.cfg.Connect != nil {
			if cli, err = r.cfg.Connect(r.cluster.Endpoints()); err != nil {
				return err
			}
			r.custom = append(r.custom, cli)
		}
		for range 3 {
			id := r.nextClient()
			r.clients = append(r.clients, r.traffic.Client(id, m.Name, cli, rand.New(rand.NewPCG(r.cfg.Seed, uint64(10+id)))))
		}
		if i == 0 {
			list, err := cli.MemberList(ctx)
			if err != nil {
				return err
			}
			for _, x := range list.Members {
				for _, m := range r.cluster.Members {
					if m.Name == x.Name {
						r.ids[x.ID] = m
					}
				}
			}
		}
	}
	return nil
}

func (r *round) nextClient() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.clients++
	return r.mu.clients - 1
}

// note logs an event and adds it to the round's timeline.
func (r *round) note(format string, args ...any) {
	line := fmt.Sprintf("%7.3f s  ", time.Since(r.started).Seconds()) + fmt.Sprintf(format, args...)
	r.cfg.Log("%s", line)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.timeline = append(r.mu.timeline, line)
}

func (r *round) compact(ctx context.Context, c *traffic.Client, rev int64, physical bool) {
	ctx, cancel := context.WithTimeout(ctx, traffic.Timeout)
	defer cancel()
	// The recorder adds the outcome to the history, which is checked later.
	_, _ = r.traffic.Recorder.Do(ctx, c.KV, c.ID, c.Member, history.Request{Compact: &pb.CompactionRequest{Revision: rev, Physical: physical}})
}

// close stops the members and clients, and removes their files.
func (r *round) close() error {
	var errs []error
	if r.certs != "" {
		defer os.RemoveAll(r.certs)
	}
	if r.cluster == nil {
		return nil
	}
	for _, m := range r.cluster.Members {
		r.expectExit(m)
	}
	for _, cli := range slices.Concat(r.plain, r.custom) {
		errs = append(errs, cli.Close())
	}
	if r.disk != nil {
		_ = r.disk.Thaw() // lets the member exit; Close reports any error
		errs = append(errs, r.cluster.KillAll(), r.disk.Close())
	}
	return errors.Join(append(errs, r.cluster.Close())...)
}
