package proxy

import (
	"context"
	"crypto/tls"
	"fmt"
	"math"
	"net/http"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/metadata"

	"github.com/kvd-io/kvd/feature/migrate/fence"
	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/internal/netutil"
	"github.com/kvd-io/kvd/proto/alarmid"
)

// Side configures the connection to one of the proxy's two clusters: the migration's source or its
// destination.
type Side struct {
	Endpoints []string
	// TLS is for https endpoints.
	TLS *tls.Config
	// User and Password are for the proxy's own requests if authentication is enabled. The user
	// needs the root role.
	User, Password string
}

// side holds the proxy's connections to one cluster, the migration's source or its destination.
type side struct {
	name string
	// forward is the connection for forwarding client requests. It has no credentials, so each
	// request carries its client's own auth token.
	forward *clientv3.Client
	// login configures the client for the proxy's own requests. It is nil if they need no user.
	login *clientv3.Config
	mu    struct {
		sync.Mutex
		// own is the logged-in client. It is created on first use, because the cluster may not be
		// running when the proxy starts.
		own *clientv3.Client
	}
	web  http.RoundTripper
	urls []*url.URL
	// page selects the endpoint for HTTP requests. It is incremented after each failure.
	page atomic.Uint64
	// requests counts the forwarded requests, for the status page and the metrics.
	requests atomic.Int64
}

func connect(name string, s Side) (*side, error) {
	config := clientv3.Config{
		Endpoints: s.Endpoints, TLS: s.TLS, Logger: zap.NewNop(),
		DialKeepAliveTime: 5 * time.Second, DialKeepAliveTimeout: 5 * time.Second,
		// The destination may start long after the proxy, and its leases expire until the proxy
		// reaches it. gRPC's default would wait up to two minutes to reconnect.
		DialOptions: []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{BaseDelay: checkInterval, Multiplier: 2, MaxDelay: time.Second}, MinConnectTimeout: 20 * time.Second,
		})},
	}
	to := &side{name: name, web: &http.Transport{TLSClientConfig: s.TLS, MaxIdleConnsPerHost: 16, IdleConnTimeout: time.Minute}}
	for _, endpoint := range s.Endpoints {
		address, err := url.Parse(endpoint)
		if err != nil || address.Host == "" || address.Scheme != "http" && address.Scheme != "https" {
			return nil, fmt.Errorf("%q is not a URL such as http://10.0.0.1:2379", endpoint)
		}
		to.urls = append(to.urls, address)
	}
	var err error
	if to.forward, err = clientv3.New(config); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	if s.User != "" {
		config.Username, config.Password, config.DialTimeout = s.User, s.Password, checkTimeout
		netutil.UseRelogin(&config)
		to.login = &config
	}
	return to, nil
}

// pageURL returns the endpoint for HTTP requests.
func (s *side) pageURL() *url.URL { return s.urls[s.page.Load()%uint64(len(s.urls))] }

// asker returns the client for the proxy's own requests.
func (s *side) asker() (*clientv3.Client, error) {
	if s.login == nil {
		return s.forward, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.own == nil {
		own, err := clientv3.New(*s.login)
		if err != nil {
			return nil, fmt.Errorf("logging in as %q: %w", s.login.Username, err)
		}
		s.mu.own = own
	}
	return s.mu.own, nil
}

func (s *side) close() {
	if s == nil {
		return
	}
	_ = s.forward.Close() // no request is in flight
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.own != nil {
		_ = s.mu.own.Close()
	}
}

// callOptions are the gRPC options for forwarded calls. They pass messages through without decoding
// them, and lift the message size limits.
var callOptions = []grpc.CallOption{
	grpc.ForceCodecV2(source.RawFrames{}), grpc.MaxCallRecvMsgSize(math.MaxInt32), grpc.MaxCallSendMsgSize(math.MaxInt32),
}

// ownRequest returns the context for one of the proxy's own requests. It drops the metadata of the
// client's call that caused the request.
func ownRequest(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(metadata.NewOutgoingContext(ctx, metadata.MD{}), checkTimeout)
}

// seen is the result of checking a cluster's alarms with side.look.
type seen struct {
	// fenced is true if the cluster must not get client requests: its writes are blocked for a
	// cutover, or it is marked as not ready (fence.Reserve).
	fenced bool
	// replaced is true if the other cluster may have taken over.
	replaced bool
	// corrupt is true if a member has a real CORRUPT alarm, as opposed to a migration's fence
	// alarm.
	corrupt bool
	// revision is the cluster's revision. If the cluster is fenced, this is its final revision.
	revision int64
}

// look checks whether the cluster's writes are fenced for a cutover. If reserved is true, it also
// checks whether the cluster is marked as not ready (fence.Reserve). The alarm query goes through
// the Raft log, so the result reflects the whole cluster and not just one member.
func (s *side) look(ctx context.Context, reserved bool) (seen, error) {
	ctx, cancel := ownRequest(ctx)
	defer cancel()
	own, err := s.asker()
	if err != nil {
		return seen{}, err
	}
	resp, err := etcdserverpb.NewMaintenanceClient(own.ActiveConnection()).
		Alarm(ctx, &etcdserverpb.AlarmRequest{Action: etcdserverpb.AlarmRequest_GET})
	if err != nil {
		return seen{}, err
	}
	found := seen{revision: resp.Header.GetRevision()}
	for _, alarm := range resp.Alarms {
		if alarm.Alarm == etcdserverpb.AlarmType_CORRUPT {
			found.fenced = found.fenced || alarmid.OfMigration(alarm.MemberID)
			found.replaced = found.replaced || alarm.MemberID == alarmid.Cutover
			found.corrupt = found.corrupt || !alarmid.OfMigration(alarm.MemberID)
		}
	}
	if reserved && !found.fenced {
		found.fenced, err = fence.Reserved(ctx, own)
		found.replaced = found.fenced
	}
	return found, err
}

// takes reports whether the cluster can take over: it accepts writes and has reached the given
// revision.
func (s *side) takes(ctx context.Context, revision int64) (bool, error) {
	found, err := s.look(ctx, true)
	if err != nil || found.fenced || found.corrupt {
		return false, err
	}
	ctx, cancel := ownRequest(ctx)
	defer cancel()
	own, err := s.asker()
	if err != nil {
		return false, err
	}
	current, err := fence.Writable(ctx, own)
	return err == nil && current >= revision, err
}
