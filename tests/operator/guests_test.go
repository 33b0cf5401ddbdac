package operator

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/traffic"
)

const (
	// tenantClients is the number of clients per tenant. Each client sends one request every
	// tenantPace.
	tenantClients = 2
	tenantPace    = 2 * pace
	// dialEvery is a client's longest pause between connection attempts, and reconnect is how long
	// it may take to recover after its connections were closed.
	dialEvery = time.Second
	reconnect = 2 * dialEvery
)

// tenant is a tenant that the operator created, together with its clients.
type tenant struct {
	name   string
	number uint32
	// place is the index of the tenant's port, which never changes.
	place uint32
	// anywhere is set if clients connect to all hosts, not only to those with a tenant member.
	anywhere bool
	// deleted is the outage that clients see while the tenant is deleted, and nil while it serves.
	deleted *traffic.Strike
	// urls are the URLs of the tenant's members at the end.
	urls []string

	conns   []*clientv3.Client
	company *traffic.Company
	cargo   *traffic.Cargo
}

// accompany starts the clients of a tenant.
func (g *game) accompany(t *tenant, seed uint64) error {
	secure, err := g.cluster.TLSConfig()
	if err != nil {
		return err
	}
	scheme, hosts := "http://", map[string]string{}
	if secure != nil {
		scheme = "https://"
	}
	config := clientv3.Config{TLS: secure, DialKeepAliveTime: 2 * time.Second, DialKeepAliveTimeout: 5 * time.Second, Logger: zap.NewNop()}
	for _, m := range g.cluster.Members {
		address := fmt.Sprint("127.0.0.1:", g.records[m].ports[t.place-1].Number)
		config.Endpoints, hosts[address] = append(config.Endpoints, scheme+address), m.Name
	}
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		if err != nil || t.anywhere {
			return conn, err
		}
		if err := g.hasTenantMember(ctx, t.place, hosts[address]); err != nil {
			return nil, errors.Join(err, conn.Close())
		}
		return conn, nil
	}
	config.DialOptions = []grpc.DialOption{grpc.WithContextDialer(dial), grpc.WithConnectParams(grpc.ConnectParams{
		Backoff: backoff.Config{BaseDelay: dialEvery / 10, Multiplier: 1.6, Jitter: 0.2, MaxDelay: dialEvery}, MinConnectTimeout: 5 * time.Second,
	})}
	for range tenantClients {
		cli, err := clientv3.New(config)
		if err != nil {
			return err
		}
		t.conns = append(t.conns, cli)
	}
	t.cargo = traffic.NewCargo(t.conns[0], seed)
	g.note("clients of %s begin, at any member %t; their clock starts now", t.name, t.anywhere)
	t.company, err = traffic.Accompany(g.ctx, g.t.TempDir(), t.conns, seed, tenantPace)
	return err
}

// hasTenantMember returns an error unless a host has, and will keep, a member of the tenant with
// that port.
func (g *game) hasTenantMember(ctx context.Context, place uint32, host string) error {
	list, err := kvdpb.NewTenantAdminClient(g.conns[0].ActiveConnection()).List(ctx, &kvdpb.TenantListRequest{})
	for _, s := range list.GetTenants() {
		if s.Tenant.Port == place && slices.ContainsFunc(s.Seats, func(memberRecord *kvdpb.SeatStatus) bool {
			return memberRecord.HostName == host && memberRecord.State == kvdpb.Seat_SEATED
		}) {
			return nil
		}
	}
	return errors.Join(fmt.Errorf("%s has no seat", host), err)
}

func (t *tenant) close() {
	if t.company != nil {
		t.company.Close()
	}
	for _, cli := range t.conns {
		_ = cli.Close()
	}
}
