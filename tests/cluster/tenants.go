package cluster

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/internal/loopback"
)

// TenantDomain is what to give members as --tenant-domain. Nobody looks it up.
const TenantDomain = "kvd.test"

// reserveTenantPorts finds those of Options.TenantPorts.
func (m *Member) reserveTenantPorts() error {
	n := m.cluster.opts.TenantPorts
	if n == 0 {
		return nil
	}
	ports, err := loopback.ReserveRow(n)
	if err == nil {
		m.ports, m.firstTenantPort = append(m.ports, ports...), ports[0].Number
	}
	return err
}

// TenantURL is where the member serves the tenant with a place among the ports, from 1: the first
// tenant that is made has that.
func (m *Member) TenantURL(place int) string {
	return fmt.Sprintf("%s://127.0.0.1:%d", m.cluster.opts.clientScheme(), m.firstTenantPort+place-1)
}

// TenantClient is Client for the tenant of a name below TenantDomain; secure is nil without TLS.
func (c *Cluster) TenantClient(name string, secure *tls.Config, members ...*Member) (*clientv3.Client, error) {
	return c.client(secure, members, func(m *Member) string { return strings.Replace(m.ClientURL, "127.0.0.1", name+"."+TenantDomain, 1) },
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) { return DialAnyName(ctx, "tcp", address) }))
}

// DialAnyName connects with loopback, whatever host an address names.
func DialAnyName(ctx context.Context, network, address string) (net.Conn, error) {
	_, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	return new(net.Dialer).DialContext(ctx, network, net.JoinHostPort("127.0.0.1", port))
}
