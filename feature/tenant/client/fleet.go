package client

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/feature/tenant/tenantspec"
	"github.com/kvd-io/kvd/internal/netutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// maxConcurrent limits the tenants that are queried concurrently.
const maxConcurrent = 8

// Conn is a connection to a cluster or a tenant.
type Conn = grpc.ClientConnInterface

// Fleet provides connections to a host cluster and to its tenants.
type Fleet struct {
	Host Conn
	// Enter calls work with a connection to the named tenant. Requests on that connection have root
	// permissions in the tenant.
	Enter func(ctx context.Context, name string, work func(Conn) error) error
	// Timeout limits each request to the host cluster. It also limits the total duration of one
	// call of [Fleet.In].
	Timeout time.Duration
}

// New returns a fleet that reaches the tenants through the host cluster.
func New(host Conn, timeout time.Duration) Fleet {
	return Fleet{Host: host, Timeout: timeout, Enter: func(ctx context.Context, name string, work func(Conn) error) error {
		conn, err := grpc.NewClient("passthrough:///localhost", grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return tunnel(ctx, host, name) }))
		if err != nil {
			return err
		}
		defer conn.Close()
		return work(conn)
	}}
}

func tunnel(ctx context.Context, host Conn, name string) (net.Conn, error) {
	stream, err := kvdpb.NewTenantAdminClient(host).Connect(ctx)
	if err != nil {
		return nil, err
	}
	_ = stream.Send(&kvdpb.TenantConnectRequest{Name: name}) // Recv returns the error
	if _, err := stream.Recv(); err != nil {
		return nil, Plain(err)
	}
	near, far := net.Pipe()
	go func() {
		defer far.Close()
		netutil.RelayStream(far, func(b []byte) error { return stream.Send(&kvdpb.TenantConnectRequest{Data: b}) }, stream.Recv)
	}()
	return near, nil
}

// Admin returns the host cluster's tenant API.
func (f Fleet) Admin() kvdpb.TenantAdminClient { return kvdpb.NewTenantAdminClient(f.Host) }

// In calls work with a connection to the named tenant, or to the host cluster if name is empty. The
// context that work receives expires after f.Timeout.
func (f Fleet) In(ctx context.Context, name string, work func(context.Context, Conn) error) error {
	ctx, cancel := context.WithTimeout(ctx, f.Timeout)
	defer cancel()
	if name == "" {
		return Plain(work(ctx, f.Host))
	}
	return Plain(f.Enter(ctx, name, func(conn Conn) error { return work(ctx, conn) }))
}

// Each calls work for several tenants concurrently, and returns the errors by name.
func Each(names []string, work func(name string) error) map[string]error {
	var mu sync.Mutex
	var group errgroup.Group
	group.SetLimit(maxConcurrent)
	failures := map[string]error{}
	for _, name := range names {
		group.Go(func() error {
			if err := work(name); err != nil {
				mu.Lock()
				defer mu.Unlock()
				failures[name] = err
			}
			return nil
		})
	}
	_ = group.Wait() // the goroutines always return nil
	return failures
}

// List returns the tenants in service, sorted by name, and the names of the deleted ones.
func (f Fleet) List(ctx context.Context) (serving []*kvdpb.TenantStatus, deleted []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, f.Timeout)
	defer cancel()
	list, err := f.Admin().List(ctx, &kvdpb.TenantListRequest{Deleted: true})
	for _, s := range list.GetTenants() {
		switch {
		case s.GetTenant() == nil:
		case s.Tenant.State == kvdpb.Tenant_DELETED:
			deleted = append(deleted, s.Tenant.Name)
		case s.Tenant.State == kvdpb.Tenant_SERVING:
			serving = append(serving, s)
		}
	}
	slices.SortFunc(serving, func(a, b *kvdpb.TenantStatus) int { return cmp.Compare(a.Tenant.Name, b.Tenant.Name) })
	return serving, deleted, Plain(err)
}

// Current describes the tenants that currently exist in a cluster.
type Current struct {
	// Tenants holds the serving tenants, sorted by name. Deleted holds the names of deleted
	// tenants.
	Tenants []*tenantspec.Tenant
	Deleted []string
	// Unread maps the name of each tenant whose settings could not be read to the error.
	Unread map[string]error
}

// Read returns the current definitions of all tenants. It also reads a tenant's cluster settings if
// withSettings returns true for the tenant's name.
func (f Fleet) Read(ctx context.Context, withSettings func(name string) bool) (c Current, err error) {
	serving, deleted, err := f.List(ctx)
	if err != nil {
		return c, err
	}
	var names []string
	for _, s := range serving {
		c.Tenants = append(c.Tenants, tenantspec.FromStatus(s))
		if withSettings(s.Tenant.Name) {
			names = append(names, s.Tenant.Name)
		}
	}
	c.Deleted, c.Unread = deleted, Each(names, func(name string) error {
		return f.In(ctx, name, func(ctx context.Context, conn Conn) error {
			resp, err := kvdpb.NewShardAdminClient(conn).Settings(ctx, &kvdpb.SettingsRequest{})
			if err != nil {
				return fmt.Errorf("cannot read the settings of tenant %s: %w", name, Plain(err))
			}
			t := Find(c.Tenants, name)
			t.Settings = map[string]string{}
			for _, s := range resp.Settings {
				if s.Set && tenantspec.Managed(s.Name) {
					t.Settings[s.Name] = s.Value
				}
			}
			return nil
		})
	})
	return c, ctx.Err()
}

// Find returns the definition with a name, or nil.
func Find(all []*tenantspec.Tenant, name string) *tenantspec.Tenant {
	if i := slices.IndexFunc(all, func(t *tenantspec.Tenant) bool { return t.Name == name }); i >= 0 {
		return all[i]
	}
	return nil
}

// Plain wraps a gRPC status error so that its text is only the message, without the status code. It
// returns other errors unchanged.
func Plain(err error) error {
	if s, ok := status.FromError(err); ok && err != nil && err.Error() == s.String() {
		return plainStatus{s}
	}
	return err
}

type plainStatus struct{ status *status.Status }

func (p plainStatus) Error() string { return p.status.Message() }

// GRPCStatus keeps the code available to callers.
func (p plainStatus) GRPCStatus() *status.Status { return p.status }
