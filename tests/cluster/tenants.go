package cluster

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/internal/testutil"
)

// TenantDomain is the value for --tenant-domain. It is never resolved through DNS.
const TenantDomain = "kvd.test"

// reserveTenantPorts reserves Options.TenantPorts consecutive ports.
func (m *Member) reserveTenantPorts() error {
	n := m.cluster.opts.TenantPorts
	if n == 0 {
		return nil
	}
	ports, err := testutil.ReservePorts(n)
	if err == nil {
		m.ports, m.firstTenantPort = append(m.ports, ports...), ports[0].Number
	}
	return err
}

// TenantURL returns the URL of the member's n-th tenant port, counting from 1. The first tenant
// that is created gets the first port.
func (m *Member) TenantURL(place int) string {
	return fmt.Sprintf("%s://127.0.0.1:%d", m.cluster.opts.clientScheme(), m.firstTenantPort+place-1)
}

// TenantClient is like Client, but connects to the tenant with the host name NAME.TenantDomain.
// secure is nil for a connection without TLS.
func (c *Cluster) TenantClient(name string, secure *tls.Config, members ...*Member) (*clientv3.Client, error) {
	return c.client(secure, members, func(m *Member) string { return strings.Replace(m.ClientURL, "127.0.0.1", name+"."+TenantDomain, 1) },
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) { return DialAnyName(ctx, "tcp", address) }))
}

// DialAnyName connects to the address's port on 127.0.0.1, and ignores its host name.
func DialAnyName(ctx context.Context, network, address string) (net.Conn, error) {
	_, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	return new(net.Dialer).DialContext(ctx, network, net.JoinHostPort("127.0.0.1", port))
}
