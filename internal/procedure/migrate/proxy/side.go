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

	"github.com/kvd-io/kvd/internal/alarmid"
	"github.com/kvd-io/kvd/internal/procedure/migrate/fence"
	"github.com/kvd-io/kvd/internal/procedure/migrate/internal/verbatim"
	"github.com/kvd-io/kvd/internal/relogin"
)

// Side is a cluster that requests may go to.
type Side struct {
	Endpoints []string
	// TLS is for https endpoints.
	TLS *tls.Config
	// User and Password are for the proxy's own questions, where auth is on. The user needs the
	// role root.
	User, Password string
}

// side is a connected Side.
type side struct {
	name string
	// forward carries the requests of clients, under their own tokens.
	forward *clientv3.Client
	// login is how the proxy itself asks; nil if it needs no user.
	login *clientv3.Config
	mu    struct {
		sync.Mutex
		// own is logged in. It is made when it is first needed: a side may not be up before.
		own *clientv3.Client
	}
	web  http.RoundTripper
	urls []*url.URL
	// page counts the endpoints that were tried for pages.
	page atomic.Uint64
	// requests are counted for people.
	requests atomic.Int64
}

func connect(name string, s Side) (*side, error) {
	config := clientv3.Config{
		Endpoints: s.Endpoints, TLS: s.TLS, Logger: zap.NewNop(),
		DialKeepAliveTime: 5 * time.Second, DialKeepAliveTimeout: 5 * time.Second, PermitWithoutStream: true,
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
		relogin.Use(&config)
		to.login = &config
	}
	return to, nil
}

// asker is the client for the proxy's own questions.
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
	_ = s.forward.Close() // nothing is on its way any more
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.own != nil {
		_ = s.mu.own.Close()
	}
}

// callOptions hand frames through, of any size.
var callOptions = []grpc.CallOption{
	grpc.ForceCodecV2(verbatim.Frames{}), grpc.MaxCallRecvMsgSize(math.MaxInt32), grpc.MaxCallSendMsgSize(math.MaxInt32),
}

// seen is what a look at a side found.
type seen struct {
	// fenced: it takes no writes, because it is being handed over.
	fenced bool
	// corrupt: one of its members has the alarm CORRUPT for another reason.
	corrupt bool
	// revision is the last one, if the side is fenced.
	revision int64
}

// look checks whether a side is fenced, and optionally whether it is reserved. The check goes
// through the raft log, so it reflects the cluster and not one member.
func (s *side) look(ctx context.Context, reserved bool) (seen, error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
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
			found.corrupt = found.corrupt || !alarmid.OfMigration(alarm.MemberID)
		}
	}
	if reserved && !found.fenced {
		found.fenced, err = fence.Reserved(ctx, own)
	}
	return found, err
}

// takes reports whether a side takes writes, and has at least a revision.
func (s *side) takes(ctx context.Context, revision int64) (bool, error) {
	found, err := s.look(ctx, true)
	if err != nil || found.fenced || found.corrupt {
		return false, err
	}
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	own, err := s.asker()
	if err != nil {
		return false, err
	}
	current, err := fence.Writable(ctx, own)
	return err == nil && current >= revision, err
}
