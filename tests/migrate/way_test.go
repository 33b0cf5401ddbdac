package migrate

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/history"
)

var seed = flag.Uint64("seed", 1, "seed for the faults and the client requests of TestMigrationAndRollbackSurviveFaults")

// way is the test fixture for a migration from etcd to kvd and back, with clients that stay
// connected.
type way struct {
	ctx    context.Context
	t      *testing.T
	random *rand.Rand
	tr     *traffic
	old    *cluster.Cluster
	fresh  *cluster.Cluster
	// links are the TCP proxies through which kvctl reaches the etcd members.
	links []*link
	urls  []string
}

// lose kills a random member of c, calls the function meanwhile, and restarts the member.
func (w *way) lose(c *cluster.Cluster, meanwhile func()) {
	w.t.Helper()
	m := c.Members[w.random.IntN(len(c.Members))]
	w.tr.lost.Store(w.tr.recorder.Now())
	require.NoError(w.t, m.Kill())
	meanwhile()
	w.tr.lost.Store(w.tr.recorder.Now())
	require.NoError(w.t, m.Start())
	require.NoError(w.t, m.WaitReady(w.ctx))
}

// cut breaks the network link to a random etcd member, calls the function meanwhile, and restores
// the link.
func (w *way) cut(meanwhile func()) {
	l := w.links[w.random.IntN(len(w.links))]
	l.Cut()
	meanwhile()
	l.Mend()
}

// work waits until the clients have received the given number of additional responses.
func (w *way) work(answers int64) {
	w.t.Helper()
	goal := w.tr.responded.Load() + answers
	waitFor(w.ctx, w.t, "clients are answered", func() bool { return w.tr.responded.Load() >= goal })
}

// turned waits until all proxies forward requests to the given cluster, "from" or "to".
func (w *way) turned(side string) {
	w.t.Helper()
	for _, url := range w.urls {
		waitFor(w.ctx, w.t, "the proxies turn to the side "+side, func() bool { return report(w.t, url).Side == side })
	}
}

// tool starts a command in the background, and returns a function that kills it.
func (w *way) tool(command *exec.Cmd) (kill func()) {
	w.t.Helper()
	var out strings.Builder
	command.Stdout, command.Stderr = &out, &out
	require.NoError(w.t, command.Start())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = command.Wait()
	}()
	w.t.Cleanup(func() { // canceling the test's context has killed the command
		<-ended
		if w.t.Failed() {
			w.t.Logf("%s: %v: %s", command.Args, command.ProcessState, &out)
		}
	})
	return func() {
		w.t.Helper()
		select {
		case <-ended:
			w.t.Fatalf("%s ended: %s", command.Args, &out)
		default:
		}
		_ = command.Process.Kill()
		<-ended
	}
}

// lease repeatedly grants a lease with a key, keeps it alive for a while, and revokes it or lets it
// expire.
func (w *way) lease(id int64, url string) {
	client := connect(w.t, url)
	random := rand.New(rand.NewPCG(uint64(id), w.tr.seed))
	kv, leases := clientv3.RetryKVClient(client), pb.NewLeaseClient(client.ActiveConnection())
	about := func(what string, do func(context.Context) error) bool {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(w.ctx), time.Minute)
		defer cancel()
		err := do(ctx)
		w.tr.note(fmt.Sprintf("%s of lease %d", what, id), history.Request{}, err)
		return err == nil
	}
	w.tr.wg.Go(func() {
		for ; ; id++ {
			granted := about("grant", func(ctx context.Context) error { return w.tr.recorder.Grant(ctx, leases, int(id), url, id, 20) })
			for beat := range 3 {
				select {
				case <-w.tr.stop:
					return
				case <-time.After(300 * time.Millisecond):
				}
				if !granted {
					continue // the grant failed, so the lease may not exist
				}
				about("put", func(ctx context.Context) error {
					_, err := w.tr.recorder.Do(ctx, kv, int(id), url, history.Request{Put: &pb.PutRequest{
						Key: fmt.Appendf(nil, "leased/%d", random.IntN(5)), Value: fmt.Appendf(nil, "lease %d/%d", id, beat), Lease: id,
					}})
					return err
				})
				about("keep-alive", func(ctx context.Context) error { return w.tr.recorder.KeepAlive(ctx, client, int(id), url, id) })
			}
			if granted && random.IntN(3) > 0 {
				about("revocation", func(ctx context.Context) error { return w.tr.recorder.Revoke(ctx, leases, int(id), url, id) })
			}
		}
	})
}

// elect starts a client's campaign in an etcd election. The returned channel receives the result,
// which for all candidates but the first comes only after the leader resigns.
func (w *way) elect(id int, url string) (*concurrency.Election, <-chan error) {
	session, _ := w.tr.lock(w.ctx, w.t, id, url)
	election := concurrency.NewElection(session, "election")
	elected := make(chan error, 1)
	go func() { elected <- election.Campaign(w.ctx, fmt.Sprintf("candidate %d", id)) }()
	return election, elected
}

// A stock etcd is migrated to kvd and back while members and kvctl processes crash, network links
// fail and history is compacted. Clients keep working through proxies, and see a history that is
// consistent with a single cluster. This test and the next keep two cores busy, so they run alone.
func TestMigrationAndRollbackSurviveFaults(t *testing.T) {
	wholeWay(t, "")
}

// The migration's destination is a tenant. The proxies reach the tenant at its own port, and kvctl
// reaches it through the host cluster.
func TestMigrationAndRollbackSurviveFaultsWithTenantDestination(t *testing.T) {
	wholeWay(t, "team")
}

// destination starts kvd, and returns the destination's client endpoints and kvctl flags. The
// destination is the named tenant, or else the host cluster.
func (w *way) destination(tenant string) (endpoints, flags []string) {
	o := cluster.Options{Binary: binaries.kvd, Members: 3}
	if tenant != "" {
		o.TenantPorts = 1
	}
	w.fresh = start(w.ctx, w.t, o)
	flags = []string{"--endpoints", strings.Join(w.fresh.Endpoints(), ",")}
	if tenant == "" {
		return w.fresh.Endpoints(), flags
	}
	_, err := w.fresh.Kvctl(w.ctx, binaries.kvctl, "tenant", "create", tenant)
	require.NoError(w.t, err)
	for _, m := range w.fresh.Members {
		endpoints = append(endpoints, m.TenantURL(1))
	}
	return endpoints, append(flags, "--tenant", tenant)
}

func wholeWay(t *testing.T, tenant string) {
	ctx := testContext(t)
	w := &way{ctx: ctx, t: t, random: rand.New(rand.NewPCG(*seed, 1))}
	w.old = start(ctx, t, cluster.Options{Binary: binaries.etcd, Members: 3})
	endpoints, flags := w.destination(tenant)
	var lines []string
	for _, endpoint := range w.old.Endpoints() {
		w.links = append(w.links, newLink(t, endpoint))
		lines = append(lines, w.links[len(w.links)-1].URL)
	}
	w.tr = &traffic{recorder: history.NewRecorder(), stop: make(chan struct{}), seed: *seed, pace: 25 * time.Millisecond}
	var watches []*history.LiveWatch
	for i := range 2 {
		url := startProxy(t, w.old.Endpoints(), endpoints)
		w.urls = append(w.urls, url)
		client := connect(t, url)
		watches = append(watches, w.tr.recorder.Watch(ctx, client, 100+i, url, history.WatchRequest{Key: "a", End: "\x00", Revision: 1}),
			w.tr.recorder.Watch(ctx, client, 200+i, url, history.WatchRequest{Key: "key/", End: "key0", Fragment: true, PrevKV: true}))
		for j := range 2 {
			w.tr.start(i*10+j, url, connect(t, url))
		}
		w.lease(int64(10_000*(i+1)), url)
	}
	holder, held := w.tr.lock(ctx, t, 1001, w.urls[0])
	require.NoError(t, held.Lock(ctx))
	_, wanted := w.tr.lock(ctx, t, 1002, w.urls[1])
	locked := make(chan error, 1)
	go func() { locked <- wanted.Lock(ctx) }()
	leader, elected := w.elect(1003, w.urls[1])
	require.NoError(t, <-elected)
	_, next := w.elect(1004, w.urls[0])
	w.work(100)

	began := time.Now()
	told := func(what string) { t.Logf("after %.1f s: %s", time.Since(began).Seconds(), what) }
	there := connect(t, endpoints...)
	m := &mover{t: t, ctx: ctx, args: slices.Concat(flags, []string{"--from", strings.Join(lines, ",")})}
	further := func() {
		t.Helper()
		before := reached(ctx, there)
		waitFor(ctx, t, "the standby follows", func() bool { return reached(ctx, there) > before+10 })
	}
	kill := w.tool(m.command("start"))
	further()
	w.lose(w.old, further)
	w.cut(func() { w.lose(w.fresh, further) })
	kill()
	w.work(30)
	old := connect(t, w.old.Endpoints()...)
	now, err := old.Get(ctx, "x")
	require.NoError(t, err)
	_, err = w.tr.recorder.Do(ctx, clientv3.RetryKVClient(old), 1, "compactor", history.Request{Compact: &pb.CompactionRequest{Revision: now.Header.Revision}})
	require.NoError(t, err)
	kill = w.tool(m.command("start"))
	waitFor(ctx, t, "the standby has what was compacted", func() bool { return reached(ctx, there) > now.Header.Revision })
	kill()
	told("kvd follows")
	m.until(`"stopping"`, "switch")
	switched := m.run("switch")
	told(switched)
	if tenant != "" {
		require.NotContains(t, switched, "kvctl migrate", "advice has to name the tenant")
	}
	w.turned("to")
	w.work(100)
	w.lose(w.fresh, func() { w.work(100) })
	told("clients have worked with kvd")

	back := func(more ...string) *exec.Cmd {
		args := []string{"migrate", "back", "--clients-moved", "--to", strings.Join(lines, ",")}
		return exec.CommandContext(ctx, binaries.kvctl, slices.Concat(flags, args, more)...)
	}
	fed := func() {
		t.Helper()
		now, err := there.Get(ctx, "x")
		require.NoError(t, err)
		waitFor(ctx, t, "the etcd follows", func() bool {
			attempt, cancel := context.WithTimeout(ctx, 3*time.Second)
			defer cancel()
			has, err := old.Get(attempt, "x")
			return err == nil && has.Header.Revision >= now.Header.Revision
		})
	}
	w.tr.replayed.Store(true)
	kill = w.tool(back())
	fed()
	kill()
	kill = w.tool(back())
	fed()
	w.lose(w.old, fed)
	w.cut(func() { w.lose(w.fresh, fed) })
	kill()
	told("the etcd follows")
	require.Contains(t, m.run("status"), " migrate back keeps it in sync")
	out, err := back("--switch").CombinedOutput()
	require.NoError(t, err, "%s", out)
	w.tr.replayed.Store(false)
	w.turned("from")
	told(string(out))
	require.Contains(t, m.run("status"), "returned: an etcd has taken the cluster's place again")
	w.work(100)
	close(w.tr.stop)
	w.tr.wg.Wait()
	w.tr.failed.Range(func(who, err any) bool {
		t.Errorf("%v: %v", who, err)
		return true
	})

	// The lock and the leadership survive both cutovers, and then pass to the waiting clients.
	select {
	case err := <-locked:
		t.Fatalf("the lock was given away: %v", err)
	case err := <-next:
		t.Fatalf("another one leads: %v", err)
	case <-holder.Done():
		t.Fatal("the lease of the lock has ended")
	default:
	}
	require.NoError(t, held.Unlock(ctx))
	require.NoError(t, <-locked)
	require.NoError(t, leader.Resign(ctx))
	require.NoError(t, <-next)
	told("the lock and the election have changed hands")
	w.judge(watches, old)
	told(fmt.Sprintf("all is judged; %d writes were answered by the loss of their member", w.tr.excused.Load()))
}

// judge checks that clients and watches saw one history, without lost or repeated writes.
func (w *way) judge(watches []*history.LiveWatch, at *clientv3.Client) {
	w.t.Helper()
	end, err := at.Get(w.ctx, "x")
	require.NoError(w.t, err)
	var all []*history.Watch
	for i, watch := range watches {
		if i%2 == 0 {
			waitFor(w.ctx, w.t, "the watches tell all", func() bool { return watch.Position() >= end.Header.Revision })
		}
		require.False(w.t, watch.Ended())
		all = append(all, watch.Snapshot())
	}
	log, err := history.NewLog([]*history.Watch{all[0], all[2]})
	require.NoError(w.t, err)
	for _, watch := range all {
		require.NoError(w.t, history.CheckWatch(&history.Evidence{Log: log, Operations: w.tr.recorder.Operations()}, watch))
	}
	judged, err := history.Check(w.tr.recorder.Operations(), w.tr.recorder.Leases(), log)
	require.NoError(w.t, err)
	w.t.Logf("%+v", judged)
}
