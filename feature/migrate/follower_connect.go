package migrate

import (
	"context"
	"errors"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/internal/netutil"
	"github.com/kvd-io/kvd/internal/passwords"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// connectTimeout limits connecting and logging in to a source.
	connectTimeout = 10 * time.Second
	// sourceWindow is the flow-control window of a stream. To choose one itself, gRPC would make
	// the source answer a ping for almost every revision. This size allows 40 MB per second with
	// round trips of 100 ms. On a slow link, more would delay other calls beyond silenceTimeout.
	sourceWindow = 4 << 20
)

// connection is a client of a standby's source.
type connection struct {
	client *clientv3.Client
	// certified is set if the client presents a certificate.
	certified bool
}

func (c *connection) close() { _ = c.client.Close() } // there is nothing to flush

// settings returns this member's connection settings for a source.
func (f *Follower) settings(s *kvdpb.StandbySource) (*config.Context, error) {
	switch {
	case s.GetContext() != "":
		return f.own.Sources.Context(s.Context)
	case len(s.GetEndpoints()) > 0:
		return &config.Context{Endpoints: s.Endpoints}, nil
	case f.own.Tenant || len(f.own.Sources.Of.Endpoints) == 0:
		return nil, errors.New("no source is configured: set --standby-of on all members, or name one with kvctl standby start")
	}
	return &f.own.Sources.Of, nil
}

// clientConfig reads the credentials for a source.
func (f *Follower) clientConfig(s *kvdpb.StandbySource) (cfg clientv3.Config, certified bool, _ error) {
	c, err := f.settings(s)
	if err == nil {
		err = config.CheckEndpoints(c.Endpoints)
	}
	if err != nil {
		return cfg, false, err
	}
	cfg = clientv3.Config{
		Endpoints: c.Endpoints, Username: c.User, Logger: zap.NewNop(),
		DialTimeout: connectTimeout, DialKeepAliveTime: connectTimeout, DialKeepAliveTimeout: connectTimeout,
		DialOptions: []grpc.DialOption{grpc.WithStaticStreamWindowSize(sourceWindow), grpc.WithStaticConnWindowSize(sourceWindow)},
	}
	if c.PasswordFile != "" {
		cfg.Password, err = passwords.ReadFile(c.PasswordFile)
	}
	if err == nil && c.CACert+c.Cert != "" {
		cfg.TLS, err = transport.TLSInfo{TrustedCAFile: c.CACert, CertFile: c.Cert, KeyFile: c.Key, Logger: cfg.Logger}.ClientConfig()
	}
	return cfg, c.Cert != "", err
}

// connect opens a client that lasts until it is closed or ctx ends.
func (f *Follower) connect(ctx context.Context, s *kvdpb.StandbySource) (*connection, error) {
	cfg, certified, err := f.clientConfig(s)
	if err != nil {
		return nil, source.Final(err)
	}
	cfg.Context = ctx
	if err := withoutLogin(ctx, cfg, reach); err != nil {
		return nil, fmt.Errorf("cannot reach the source: %w", err)
	}
	netutil.UseRelogin(&cfg)
	c, err := clientv3.New(cfg)
	if err != nil {
		return nil, fmt.Errorf("cannot log in to the source: %w", err)
	}
	return &connection{c, certified}, nil
}

// withoutLogin runs call on a temporary connection that has no user.
func withoutLogin(ctx context.Context, cfg clientv3.Config, call func(context.Context, grpc.ClientConnInterface) error) error {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	cfg.Username, cfg.Password, cfg.DialTimeout, cfg.MaxUnaryRetries = "", "", 0, 1
	c, err := clientv3.New(cfg)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }() // there is nothing to flush
	return call(ctx, c.ActiveConnection())
}

// reach returns the reason why no endpoint responds, which a login would report only as a timeout.
func reach(ctx context.Context, conn grpc.ClientConnInterface) error {
	_, err := pb.NewClusterClient(conn).MemberList(ctx, &pb.MemberListRequest{})
	if source.Permanent(err) { // the source has responded, and wants a user
		return nil
	}
	return err
}

// kvdStatus returns the standby status of a kvd source, or nil for etcd.
func (c *connection) kvdStatus(ctx context.Context) (*kvdpb.StandbyStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	now, err := kvdpb.NewStandbyAdminClient(c.client.ActiveConnection()).Status(ctx, &kvdpb.StandbyStatusRequest{})
	if source.CodeOf(err) == codes.Unimplemented {
		return nil, nil
	}
	return now, err
}

// isEtcd implements client.Member.IsEtcd.
func (c *connection) isEtcd(ctx context.Context) (bool, error) {
	now, err := c.kvdStatus(ctx)
	return now == nil, err
}

// checkIncarnation detects that a kvd source was restored or recovered.
func (c *connection) checkIncarnation(ctx context.Context, follower *kvdpb.StandbyFollower) error {
	if follower.Incarnation == 0 {
		return nil
	}
	now, err := c.kvdStatus(ctx)
	if err != nil || now.GetIncarnation() == follower.Incarnation {
		return err
	}
	return &client.BesideError{Text: fmt.Sprintf("the source's incarnation ID has changed from %016x to %016x: it was restored or recovered",
		follower.Incarnation, now.GetIncarnation())}
}
