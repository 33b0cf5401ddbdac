package chart

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
)

const (
	writers       = 2
	writeInterval = 100 * time.Millisecond
	// writeTimeout is how long a writer waits before it retries. During a planned step, no write
	// takes this long, even on a busy machine.
	writeTimeout = 20 * time.Second
)

// writes is a steady write load that goes through a release's Service.
type writes struct {
	t    *testing.T
	cli  *clientv3.Client
	stop context.CancelFunc
	done sync.WaitGroup

	mu sync.Mutex
	// acknowledged counts the acknowledged writes of each writer.
	acknowledged [writers]int
	longest      time.Duration
	errs         []error
	// checked is when the last step ended.
	checked time.Time
}

// connect returns a client of the release's Service, and closes it when the test ends.
func (r *release) connect(secure *tls.Config) *clientv3.Client {
	r.t.Helper()
	cli := r.dial(secure)
	r.t.Cleanup(func() { _ = cli.Close() })
	return cli
}

// dial uses the Service's name as the endpoint, so that certificates match. This process cannot
// resolve that name, so it connects to the cluster IP.
func (r *release) dial(secure *tls.Config) *clientv3.Client {
	r.t.Helper()
	scheme := "http://"
	if secure != nil {
		scheme = "https://"
	}
	address := run(r.t, "kubectl", "get", "service", r.set(), "-o", "jsonpath={.spec.clusterIP}") + ":2379"
	user, password := r.user, r.password
	if generated := r.rootPassword(); user == "" && generated != "" {
		user, password = "root", generated
	}
	cli, err := clientv3.New(clientv3.Config{
		Endpoints: []string{scheme + r.service() + ":2379"}, TLS: secure, DialTimeout: stepTimeout, Logger: zap.NewNop(),
		DialKeepAliveTime: 2 * time.Second, DialKeepAliveTimeout: 2 * time.Second, Username: user, Password: password,
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", address)
		})},
	})
	require.NoError(r.t, err)
	return cli
}

func startWrites(t *testing.T, cli *clientv3.Client) *writes {
	t.Helper()
	startControl(t)
	w := &writes{t: t, checked: time.Now()}
	w.resume(cli)
	t.Cleanup(w.end)
	return w
}

// resume continues after the last acknowledged writes, with another client.
func (w *writes) resume(cli *clientv3.Client) {
	awaitConnected(w.t, cli)
	ctx, stop := context.WithCancel(w.t.Context())
	w.cli, w.stop = cli, stop
	for id, next := range w.acknowledged {
		w.done.Go(func() { w.write(ctx, id, next) })
	}
}

// awaitConnected waits until a new client has connected. kube-proxy starts routing a Service some
// time after its pods are ready, and gRPC backs off for seconds if it dials before then. No kvd
// member causes that delay, so it must not count toward the latency of a write.
func awaitConnected(t *testing.T, cli *clientv3.Client) {
	t.Helper()
	conn := cli.ActiveConnection()
	require.Eventually(t, func() bool {
		conn.Connect()
		return conn.GetState() == connectivity.Ready
	}, stepTimeout, writeInterval, "the service is not routed")
}

func (w *writes) end() {
	w.stop()
	w.done.Wait()
}

func writeKey(id, n int) string { return fmt.Sprintf("writes/%d/%08d", id, n) }

func (w *writes) write(ctx context.Context, id, next int) {
	tick := time.NewTicker(writeInterval)
	defer tick.Stop()
	for n := next; ; n++ {
		for began := time.Now(); ; {
			asking, cancel := context.WithTimeout(ctx, writeTimeout)
			_, err := w.cli.Put(asking, writeKey(id, n), strconv.Itoa(n))
			cancel()
			if ctx.Err() != nil {
				return
			}
			w.mu.Lock()
			w.longest = max(w.longest, time.Since(began))
			if err == nil {
				w.acknowledged[id] = n + 1
				w.mu.Unlock()
				break
			}
			w.errs = append(w.errs, err)
			w.mu.Unlock()
			select {
			case <-tick.C:
			case <-ctx.Done():
				return
			}
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

func (w *writes) counts() [writers]int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.acknowledged
}

// A planned step may delay a write by maxStepDelay, plus the delays that the machine's load causes.
// A write passes through up to writeHops processes and disks, and load can delay each of them.
const (
	maxStepDelay = time.Second
	writeHops    = 5
)

// check verifies the writes made during a planned maintenance step: every acknowledged write
// exists, and no write failed or was too slow.
func (w *writes) check(step string) {
	w.t.Helper()
	longest, machine, errs := w.checkOutage(step)
	require.Empty(w.t, errs, step)
	require.Less(w.t, longest, maxStepDelay+writeHops*machine, "%s delays writes", step)
}

// checkOutage checks only that writes have resumed and that none was lost. It returns the step's
// longest write, the longest delay caused by the machine, and the errors.
func (w *writes) checkOutage(step string) (longest, machine time.Duration, errs []error) {
	w.t.Helper()
	before := w.counts()
	acknowledged := before
	// Wait for pending writes, so that their delay counts toward this step.
	require.Eventually(w.t, func() bool {
		acknowledged = w.counts()
		for id := range acknowledged {
			if acknowledged[id] == before[id] {
				return false
			}
		}
		return true
	}, 2*time.Minute, writeInterval, step)
	total := 0
	for id, count := range acknowledged {
		ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
		found, err := w.cli.Get(ctx, writeKey(id, 0), clientv3.WithRange(writeKey(id, count)))
		cancel()
		require.NoError(w.t, err, step)
		require.Len(w.t, found.Kvs, count, "%s: writes of writer %d are lost", step, id)
		for n, kv := range found.Kvs {
			require.Equal(w.t, writeKey(id, n)+"="+strconv.Itoa(n), string(kv.Key)+"="+string(kv.Value), step)
		}
		total += count
	}
	w.mu.Lock()
	longest, machine, errs = w.longest, machineDelay(w.checked), w.errs
	w.longest, w.errs, w.checked = 0, nil, time.Now()
	w.mu.Unlock()
	w.t.Logf("%s: %d writes, longest write %v, longest control write %v", step, total, longest.Round(time.Millisecond), machine.Round(time.Millisecond))
	return longest, machine, errs
}
