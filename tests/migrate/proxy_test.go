package migrate

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/feature/migrate/proxy"
	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/history"
)

// startProxy runs kvd proxy between two clusters and returns its URL.
func startProxy(t *testing.T, from, to []string) string {
	t.Helper()
	url := "http://" + testutil.LoopbackAddress(t)
	runProxy(t, url, "--from", strings.Join(from, ","), "--to", strings.Join(to, ","))
	waitFor(t.Context(), t, "the proxy listens", func() bool {
		resp, err := http.Get(url + "/proxy")
		if err == nil {
			_ = resp.Body.Close()
		}
		return err == nil
	})
	return url
}

func runProxy(t *testing.T, url string, args ...string) {
	t.Helper()
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	require.NoError(t, err)
	process, err := cluster.StartProcess(cluster.ProcessOptions{
		Path: binaries.kvd, Log: log,
		Args: append([]string{"proxy", "--listen-client-urls", url}, args...),
	})
	require.NoError(t, err)
	t.Cleanup(func() {
		_ = process.Signal(os.Interrupt)
		<-process.Exited()
		require.NoError(t, process.Err())
		_ = log.Close()
		text := string(must(os.ReadFile(log.Name())))
		if strings.Contains(text, "too_many_pings") {
			t.Error("a cluster closed a connection of the proxy because of its pings")
		}
		if t.Failed() {
			t.Logf("log of the proxy at %s:\n%s", url, text)
		}
	})
}

func report(t *testing.T, url string) (r proxy.Report) {
	t.Helper()
	resp, err := http.Get(url + "/proxy?format=json")
	require.NoError(t, err)
	defer resp.Body.Close()
	require.NoError(t, json.NewDecoder(resp.Body).Decode(&r))
	return r
}

// traffic runs clients that read and write shared keys, and records their history.
type traffic struct {
	recorder *history.Recorder
	// seed determines the clients' requests. pace is the delay between a client's requests; 0 means
	// a few milliseconds.
	seed uint64
	pace time.Duration
	// replayed is set while a rollback has to outpace the clients. They then pause in proportion to
	// their latency, because a slow machine slows the rollback too.
	replayed  atomic.Bool
	responded atomic.Int64
	failed    sync.Map
	// lost is the time when a member was last killed. excused counts the writes that failed because
	// a member was killed.
	lost    atomic.Int64
	excused atomic.Int64
	wg      sync.WaitGroup
	stop    chan struct{}
}

// note records err as a test failure, unless it is an Unavailable error of a write shortly after a
// member was killed. Such writes may fail with or without a proxy.
func (tr *traffic) note(what string, req history.Request, err error) {
	switch {
	case err == nil:
	case req.Range == nil && status.Code(err) == codes.Unavailable && tr.recorder.Now()-tr.lost.Load() < int64(10*time.Second) && tr.lost.Load() > 0:
		tr.excused.Add(1)
	default:
		tr.failed.Store(what, err)
	}
}

func (tr *traffic) start(id int, name string, client *clientv3.Client) {
	kv := clientv3.RetryKVClient(client)
	random := rand.New(rand.NewPCG(uint64(id), tr.seed))
	tr.wg.Go(func() {
		pace := time.NewTicker(max(tr.pace, 5*time.Millisecond))
		defer pace.Stop()
		for n := 0; ; n++ {
			select {
			case <-tr.stop:
				return
			case <-pace.C:
			}
			key := fmt.Appendf(nil, "key/%02d", random.IntN(20))
			put := &pb.PutRequest{Key: key, Value: fmt.Appendf(nil, "%d/%d", id, n)}
			var req history.Request
			switch random.IntN(5) {
			case 0, 1:
				req.Put = put
			case 2:
				req.Range = &pb.RangeRequest{Key: []byte("key/"), RangeEnd: []byte("key0")}
			case 3:
				req.Delete = &pb.DeleteRangeRequest{Key: key}
			default:
				req.Txn = &pb.TxnRequest{Success: []*pb.RequestOp{
					history.Part(history.Request{Put: put}), history.Part(history.Request{Delete: &pb.DeleteRangeRequest{Key: []byte("key/x")}}),
				}}
			}
			ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
			began := time.Now()
			_, err := tr.recorder.Do(ctx, kv, id, name, req)
			cancel()
			tr.note(fmt.Sprintf("client %d, request %d", id, n), req, err)
			tr.responded.Add(1)
			if tr.replayed.Load() {
				timeutil.Sleep(context.Background(), min(3*time.Since(began), 500*time.Millisecond))
			}
		}
	})
}

// Clients work through proxies during a migration from etcd to kvd and back. They get no errors,
// and see a history that is consistent with a single cluster.
func TestProxyClientsSeeNoErrorsDuringCutoverAndRollback(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	old := start(ctx, t, cluster.Options{Binary: binaries.etcd, Members: 3})
	next, err := cluster.New(cluster.Options{Binary: binaries.kvd})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, next.Close()) })
	urls := []string{startProxy(t, old.Endpoints(), next.Endpoints()), startProxy(t, old.Endpoints(), next.Endpoints())}
	admin := connect(t, old.Endpoints()...)

	tr := &traffic{recorder: history.NewRecorder(), stop: make(chan struct{})}
	var watches []*history.LiveWatch
	for i, url := range urls {
		name := fmt.Sprintf("proxy %d", i+1)
		client := connect(t, url)
		watches = append(watches,
			tr.recorder.Watch(ctx, client, 100+i, name, history.WatchRequest{Key: "\x00", End: "\x00", Revision: 1, PrevKV: true}),
			tr.recorder.Watch(ctx, client, 200+i, name, history.WatchRequest{Key: "key/", End: "key0", Fragment: true}))
		for j := range 3 {
			tr.start(i*10+j, name, connect(t, url))
		}
	}
	working := func(what string, n int64) {
		t.Helper()
		goal := tr.responded.Load() + n
		waitFor(ctx, t, what, func() bool { return tr.responded.Load() >= goal })
	}
	working("clients work through the proxies", 300)

	// One client holds a lock, and another waits for it.
	holder, held := tr.lock(ctx, t, 1001, urls[0])
	require.NoError(t, held.Lock(ctx))
	_, wanted := tr.lock(ctx, t, 1002, urls[1])
	locked := make(chan error, 1)
	go func() { locked <- wanted.Lock(ctx) }()
	waitFor(ctx, t, "two are in the queue for the lock", func() bool {
		got, err := admin.Get(ctx, "lock/", clientv3.WithPrefix(), clientv3.WithCountOnly())
		return err == nil && got.Count == 2
	})

	// An aborted cutover only pauses the clients.
	_, err = anyOwner().Raise(ctx, admin)
	require.NoError(t, err)
	waitFor(ctx, t, "the proxies see the fence", func() bool { return report(t, urls[0]).Paused && report(t, urls[1]).Paused })
	require.NoError(t, anyOwner().Lift(ctx, admin))
	working("clients go on at the old side", 100)

	began := time.Now()
	last, err := anyOwner().Raise(ctx, admin)
	require.NoError(t, err)
	restore(ctx, t, admin, next)
	require.NoError(t, next.StartAll(ctx))
	for _, url := range urls {
		waitFor(ctx, t, "the proxies turn to the new side", func() bool { return report(t, url).Side == "to" })
	}
	t.Logf("the pause lasted %v", time.Since(began).Round(time.Millisecond))
	working("clients go on at the new side", 300)

	// Roll back to the etcd, whose leases expired while it was fenced. The replication back to the
	// etcd is killed once. A proxy that starts during that replication must not route to the etcd
	// yet.
	tr.replayed.Store(true)
	feeding, err := cluster.StartProcess(cluster.ProcessOptions{
		Path: binaries.kvctl,
		Args: []string{"--endpoints", next.Endpoints()[0], "migrate", "back", "--clients-moved", "--force", "--to", strings.Join(old.Endpoints(), ",")},
	})
	require.NoError(t, err)
	waitFor(ctx, t, "the etcd is fed", func() bool {
		got, err := admin.Get(ctx, "key/")
		return err == nil && got.Header.Revision > last.Revision
	})
	third := startProxy(t, old.Endpoints(), next.Endpoints())
	waitFor(ctx, t, "a new proxy finds the new side", func() bool { return report(t, third).Side == "to" })
	require.NoError(t, feeding.Signal(kill9))
	<-feeding.Exited()
	began = time.Now()
	out, err := exec.CommandContext(ctx, binaries.kvctl, "--endpoints", next.Endpoints()[0],
		"migrate", "back", "--switch", "--to", strings.Join(old.Endpoints(), ",")).CombinedOutput()
	require.NoError(t, err, "%s", out)
	for _, url := range urls {
		waitFor(ctx, t, "the proxies turn back", func() bool { return report(t, url).Side == "from" })
	}
	tr.replayed.Store(false)
	t.Logf("the way back took %v: %s", time.Since(began).Round(time.Millisecond), out)
	working("clients go on at the old side", 300)
	close(tr.stop)
	tr.wg.Wait()
	tr.failed.Range(func(who, err any) bool {
		t.Errorf("%v: %v", who, err)
		return true
	})

	select {
	case err := <-locked:
		t.Fatalf("the lock was given away: %v", err)
	case <-holder.Done():
		t.Fatal("the lease of the lock has ended")
	default:
	}
	require.NoError(t, held.Unlock(ctx))
	require.NoError(t, <-locked)

	// The clients and watches must have seen one consistent history.
	end, err := admin.Get(ctx, "key/")
	require.NoError(t, err)
	require.Greater(t, end.Header.Revision, last.Revision+100)
	for _, watch := range watches[:1] {
		waitFor(ctx, t, "the watches tell all", func() bool { return watch.Position() >= end.Header.Revision })
	}
	waitFor(ctx, t, "the watches tell all", func() bool { return watches[2].Position() >= end.Header.Revision })
	var all []*history.Watch
	for _, watch := range watches {
		require.False(t, watch.Ended())
		all = append(all, watch.Snapshot())
	}
	log, err := history.NewLog([]*history.Watch{all[0], all[2]})
	require.NoError(t, err)
	for _, watch := range all {
		require.NoError(t, history.CheckWatch(&history.Evidence{Log: log, Operations: tr.recorder.Operations()}, watch))
	}
	judged, err := history.Check(tr.recorder.Operations(), tr.recorder.Leases(), log)
	require.NoError(t, err)
	t.Logf("%+v", judged)

	found := report(t, urls[0])
	require.Len(t, found.Clients, 1, "all come from this machine with one version of the client")
	require.Positive(t, found.Requests["to"])

	_, err = connect(t, next.Endpoints()...).Put(ctx, "late", "1")
	require.ErrorIs(t, rpctypes.Error(err), rpctypes.ErrCorrupt, "nobody writes to the side that was left")
}

// The proxy works with TLS on both sides and with authentication, also while a member is down.
func TestProxyWithTLSAndAuthKeepsServingWhenMembersAreKilled(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	certs, err := cluster.NewCerts(t.TempDir())
	require.NoError(t, err)
	c := start(ctx, t, cluster.Options{Binary: binaries.etcd, Members: 3, ClientTLS: certs})
	protect(ctx, t, c)

	url := "https://" + testutil.LoopbackAddress(t)
	runProxy(t, url, "--from", strings.Join(c.Endpoints(), ","), "--from-cacert", certs.CA, "--from-cert", certs.ClientCert, "--from-key", certs.ClientKey,
		"--user", "root:secret", "--cert-file", certs.ServerCert, "--key-file", certs.ServerKey, "--trusted-ca-file", certs.CA, "--client-cert-auth")
	secure, err := certs.ClientConfig()
	require.NoError(t, err)
	pages := &http.Client{Transport: &http.Transport{TLSClientConfig: secure.Clone(), ForceAttemptHTTP2: true}}
	waitFor(ctx, t, "the proxy shows the version of its cluster", func() bool {
		resp, err := pages.Get(url + "/version")
		if err == nil {
			_ = resp.Body.Close()
		}
		return err == nil && resp.StatusCode == http.StatusOK
	})

	both := secure.Clone()
	both.NextProtos = []string{"h2", "http/1.1"} // some clients behind reverse proxies offer both protocols
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{url}, TLS: both, Username: "root", Password: "secret", Logger: zap.NewNop()})
	require.NoError(t, err)
	defer client.Close()
	for i, m := range c.Members {
		require.NoError(t, m.Kill())
		waitFor(ctx, t, "the proxy writes while a member is down", func() bool {
			attempt, end := context.WithTimeout(ctx, 3*time.Second)
			defer end()
			_, err := client.Put(attempt, "key", fmt.Sprint(i))
			return err == nil
		})
		require.NoError(t, m.Start())
		require.NoError(t, m.WaitReady(ctx))
	}
	// A restarted etcd forgets its simple tokens and ends the watches that use them, so start this
	// watch when all members are up. A member also rejects a token until it has applied the login.
	waitFor(ctx, t, "etcd accepts the watch", func() bool {
		resp := <-client.Watch(ctx, "key", clientv3.WithCreatedNotify())
		return resp.Created && resp.Err() == nil
	})
	waitFor(ctx, t, "the proxy shows the client with its certificate and its watch", func() bool {
		resp, err := pages.Get(url + "/proxy?format=json")
		require.NoError(t, err)
		defer resp.Body.Close()
		var r proxy.Report
		require.NoError(t, json.NewDecoder(resp.Body).Decode(&r))
		return slices.ContainsFunc(r.Clients, func(c proxy.Client) bool { return c.Name != "" && c.Watches == 1 })
	})
}

// recorded is a KV client that records the requests of locks and elections.
type recorded struct {
	pb.KVClient
	tr     *traffic
	id     int
	member string
}

func (r *recorded) do(ctx context.Context, req history.Request) (*history.Operation, error) {
	return r.tr.recorder.Do(ctx, r.KVClient, r.id, r.member, req)
}

func (r *recorded) Txn(ctx context.Context, in *pb.TxnRequest, _ ...grpc.CallOption) (*pb.TxnResponse, error) {
	op, err := r.do(ctx, history.Request{Txn: in})
	return op.Response.Txn, err
}

func (r *recorded) DeleteRange(ctx context.Context, in *pb.DeleteRangeRequest, _ ...grpc.CallOption) (*pb.DeleteRangeResponse, error) {
	op, err := r.do(ctx, history.Request{Delete: in})
	return op.Response.Delete, err
}

// lock returns a distributed mutex and its session, which has its own lease. The mutex's requests
// are recorded in the history.
func (tr *traffic) lock(ctx context.Context, t *testing.T, id int, url string) (*concurrency.Session, *concurrency.Mutex) {
	t.Helper()
	client := connect(t, url)
	require.NoError(t, tr.recorder.Grant(ctx, pb.NewLeaseClient(client.ActiveConnection()), id, url, int64(id), 10))
	client.KV = clientv3.NewKVFromKVClient(&recorded{KVClient: clientv3.RetryKVClient(client), tr: tr, id: id, member: url}, client)
	session, err := concurrency.NewSession(client, concurrency.WithLease(clientv3.LeaseID(id)))
	require.NoError(t, err)
	return session, concurrency.NewMutex(session, "lock")
}

// restore creates a cluster's first member from a snapshot of the source.
func restore(ctx context.Context, t *testing.T, from *clientv3.Client, to *cluster.Cluster) {
	t.Helper()
	src := source.Open(source.Config{Client: from})
	file := filepath.Join(t.TempDir(), "snapshot")
	require.NoError(t, src.Save(ctx, file, nil))
	m := to.Members[0]
	out, err := exec.CommandContext(ctx, binaries.kvctl, "snapshot", "restore", file, "--name", m.Name, "--data-dir", m.DataDir,
		"--initial-cluster", m.Name+"="+m.PeerURL, "--initial-advertise-peer-urls", m.PeerURL, "--bump-revision=0").CombinedOutput()
	require.NoError(t, err, "%s", out)
}
