package simulation

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	grpcbackoff "google.golang.org/grpc/backoff"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/history"
	"github.com/kvd-io/kvd/tests/internal/whole"
	"github.com/kvd-io/kvd/tests/traffic"
)

const (
	// recoveryTimeout is how long the cluster may take to serve again after all faults are healed.
	recoveryTimeout = 30 * time.Second
	// completionTimeout is how long an operation may take to finish on a healthy cluster.
	completionTimeout = 2 * time.Minute
	// callTimeout limits one attempt of an RPC that is not recorded in the checked history.
	callTimeout = 10 * time.Second
)

// round is the state of one simulation run, which executes a plan of faults and operations against
// a cluster.
type round struct {
	*plan
	*whole.World
	rng *rand.Rand
	// members lists every member that is or may be in the cluster. The initial members come first.
	members []*member

	traffic  *traffic.Traffic
	watchers *traffic.Watchers
	clients  int
	// stop is closed to end the workloads. working tracks the goroutines of workloads and request
	// bursts, and operating tracks those of administrative operations.
	stop               chan struct{}
	working, operating sync.WaitGroup
	// changingMembers is set while a member joins or leaves.
	changingMembers bool
	// addedRoles has the roles whose creation was acknowledged.
	addedRoles []string
	// padding is the total number of bytes that the clients have appended to their values to test
	// large values.
	padding int
	// bulkBytes is the size of the data that makes copies slow.
	bulkBytes int
	// bulkShardWrites has the time of each steady write to the shard with the bulk data.
	bulkShardWrites []time.Duration
	// hashes maps a revision to the hash that a HashKV request returned for it.
	hashes       map[int64]uint32
	snapshots    []snapshot
	expectations []func(*history.Log)
}

// member is a simulated machine that runs a kvd member, together with an unmodified etcd client for
// that member.
type member struct {
	*whole.Machine
	// cli is connected to the store under test: the host cluster, or a tenant.
	cli *clientv3.Client
	// mayExit is set while an exit of the member is expected. The round then restarts the member.
	mayExit bool
	// leaving is set once the member's removal has been requested.
	leaving bool
}

func (p *plan) play(w *whole.World) {
	r := &round{plan: p, World: w, rng: rand.New(rand.NewPCG(p.seed, 2)), traffic: traffic.New(), stop: make(chan struct{})}
	r.Note("seed %d: %d members, disks of %d MiB, three replicas %t, split keys %v, lease reads %t, spread owners %t, %s",
		p.seed, p.initialMembers, p.diskBytes>>20, p.threeReplicas, p.splitKeys, p.leaseReads, p.spreadOwners, strings.Join(p.names(), ","))
	r.OnExit, r.hashes = r.exited, map[int64]uint32{}
	r.Network.Bandwidth = fastBandwidth
	r.startCluster()
	if r.threeReplicas && r.initialMembers > 3 {
		r.setReplicas(3)
	}
	for _, f := range r.features {
		if f.setUp != nil {
			f.setUp(r)
		}
	}
	if r.initialMembers == 1 {
		r.join(r.members[0]) // a cluster that grows from one member starts with one voter and a learner
		r.awaitReady("after a learner was added")
	}
	r.placeOwners()
	r.startWorkloads()
	special := r.rng.IntN(r.episodes())
	for i := range r.episodes() {
		if i == special && r.has("quota") {
			exceedQuota(r)
			r.checkService()
		} else if i == special && r.has(slowCopiesFeature) && r.toleratesOneFault() {
			r.copyUnderWrites()
		} else {
			r.episode()
		}
	}
	close(r.stop)
	if r.initialMembers == 1 && r.has("roles") && r.has("slow-disk-power-loss") {
		r.loseUnsyncedRole()
	}
	r.working.Wait()
	r.finalChecks()
}

func (r *round) startCluster() {
	for range r.initialMembers {
		r.members = append(r.members, r.newMember())
	}
	for _, m := range r.members {
		m.Flags = append(m.Flags, r.initialCluster())
		if r.has(oldLevelFeature) {
			m.RaiseTo = oldLevel
		}
		m.Start()
	}
	r.awaitReady("at the start")
	r.reconnect((*member).ClientURL, "")
}

// newMember returns a member on a new machine. It is not started.
func (r *round) newMember() *member {
	m := &member{Machine: r.AddMachine()}
	m.RaiseTo = r.finalLevel()
	if r.diskBytes > 0 {
		m.Disk.SetCapacity(r.diskBytes)
	}
	m.Flags = []string{
		// Keep the Raft logs short, so that a member that was down needs a snapshot.
		"--snapshot-count=100", "--snapshot-catchup-entries=10",
		"--watch-progress-notify-interval=1s", "--block-cache-bytes=16777216", "--bcrypt-cost=4",
		// Rounds enable authentication in tenants whose host cluster has none.
		"--tenant-allow-host-access",
	}
	if len(r.splitKeys) > 0 {
		m.Flags = append(m.Flags, "--initial-split-keys="+strings.Join(r.splitKeys, ","))
	}
	if r.leaseReads {
		m.Flags = append(m.Flags, "--read-mode=lease")
	}
	for _, f := range r.features {
		if f.flags != nil {
			m.Flags = append(m.Flags, f.flags(m)...)
		}
	}
	return m
}

func (r *round) initialCluster() string {
	var all []string
	for _, m := range r.members {
		all = append(all, m.Name+"="+m.PeerURL())
	}
	return "--initial-cluster=" + strings.Join(all, ",")
}

// gateways returns the members that clients connect to, which are the initial members.
func (r *round) gateways() []*member { return r.members[:r.initialMembers] }

// member returns the member with a name, or nil.
func (r *round) member(name string) *member {
	if i := slices.IndexFunc(r.members, func(m *member) bool { return m.Name == name }); i >= 0 {
		return r.members[i]
	}
	return nil
}

// exited handles the exit of a member. It fails the round unless the exit was expected.
func (r *round) exited(machine *whole.Machine, err error) {
	if m := r.member(machine.Name); m != nil && !m.mayExit {
		r.Fail("member %s exited: %v", m.Name, err)
	}
}

// connect opens a stock client that reconnects quickly. The client authenticates with a token
// instead of a password, because a client with a password closes its watches if it cannot log in
// again.
func (r *round) connect(url, token string) *clientv3.Client {
	quick := grpc.ConnectParams{
		MinConnectTimeout: 2 * time.Second,
		Backoff:           grpcbackoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.6, MaxDelay: 500 * time.Millisecond},
	}
	options := []grpc.DialOption{grpc.WithNoProxy(), grpc.WithConnectParams(quick)}
	if token != "" {
		options = append(options, grpc.WithChainStreamInterceptor(r.resumeWatches))
	}
	cli, err := clientv3.New(clientv3.Config{Endpoints: []string{url}, Token: token, Logger: zap.NewNop(), DialOptions: options})
	if err != nil {
		r.Fail("connecting to %s: %v", url, err)
	}
	return cli
}

// reconnect replaces the client of each member.
func (r *round) reconnect(url func(*member) string, token string) {
	for _, m := range r.members {
		if m.cli != nil {
			_ = m.cli.Close()
		}
		m.cli = r.connect(url(m), token)
	}
}

func (m *member) admin() kvdpb.ShardAdminClient {
	return kvdpb.NewShardAdminClient(m.cli.ActiveConnection())
}

// newRand returns a random number generator for use by a single goroutine.
func (r *round) newRand() *rand.Rand { return rand.New(rand.NewPCG(r.rng.Uint64(), 3)) }

// newClient returns a client whose requests are recorded in the history.
func (r *round) newClient(m *member) *traffic.Client {
	r.clients++
	c := r.traffic.Client(1000+r.clients, m.Name, m.cli, r.newRand())
	c.KV = variedKV{c.KV, r, c.Rand}
	return c
}

// retry repeats try until it succeeds or the timeout has passed, and returns its last error.
func retry(timeout time.Duration, try func(context.Context) error) error {
	end := time.Now().Add(timeout)
	delay := timeutil.NewBackoff(50*time.Millisecond, time.Second)
	for {
		err := within(callTimeout, try)
		if err == nil || !time.Now().Before(end) {
			return err
		}
		time.Sleep(delay.Next())
	}
}

func within(timeout time.Duration, do func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return do(ctx)
}

// until is like retry, but fails the round on timeout.
func (r *round) until(timeout time.Duration, what string, try func(context.Context) error) {
	if err := retry(timeout, try); err != nil {
		r.failAfter(timeout, what, err)
	}
}

// failAfter fails the round because something did not happen in time. The failure also reports any
// violation in the recorded history so far, because such a violation is often the cause.
func (r *round) failAfter(timeout time.Duration, what string, err error) {
	err = fmt.Errorf("%s: not within %v: %w", what, timeout, err)
	if r.watchers != nil {
		_, _, violations := r.watchers.Judge(false)
		err = errors.Join(err, violations)
		r.noteShards()
	}
	r.Fail("%v", err)
}

func (r *round) noteShards() {
	for _, m := range r.gateways() {
		shards, _ := m.shards(time.Second)
		for _, s := range shards {
			r.Note("%s lists %v", m.Name, s)
		}
		if len(shards) > 0 {
			return
		}
	}
}

// awaitReady waits until all members are ready. Meanwhile it restarts any member that is down.
func (r *round) awaitReady(when string) {
	r.until(recoveryTimeout, "all members are ready "+when, func(context.Context) (err error) {
		for _, m := range r.members {
			m.Start()
			if !m.Ready() && !m.leaving {
				err = fmt.Errorf("%s is not ready", m.Name)
			}
		}
		return err
	})
}

// stopped reports whether the workloads should end.
func (r *round) stopped() bool {
	select {
	case <-r.stop:
		return true
	default:
		return false
	}
}
