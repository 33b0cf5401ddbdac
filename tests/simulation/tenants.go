package simulation

import (
	"context"
	"maps"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func (r *round) anyHost() *member { return pick(r.rng, r.members) }

// tenant is the test's record of the keys of one tenant, or of the host cluster.
type tenant struct {
	name string
	port int
	// acknowledged has the keys and values whose writes were acknowledged. Each value begins with
	// the tenant's name.
	acknowledged map[string]string
}

func newTenant(name string, port int) *tenant {
	return &tenant{name: name, port: port, acknowledged: map[string]string{}}
}

func (m *member) tenantAdmin() kvdpb.TenantAdminClient {
	return kvdpb.NewTenantAdminClient(m.cli.ActiveConnection())
}

// createTenant creates a tenant with one key, and one or two shards.
func (r *round) createTenant(name string) *tenant {
	t := newTenant(name, 0)
	r.until(0, "creating a tenant", func(ctx context.Context) error {
		created, err := r.anyHost().tenantAdmin().Create(ctx, &kvdpb.TenantCreateRequest{Name: t.name})
		t.port = int(created.GetTenant().GetPortNumber())
		return err
	})
	r.until(recoveryTimeout, "the first write to "+t.name, func(ctx context.Context) error {
		return r.visit(t, r.anyHost(), func(seat *member) error { return t.put(ctx, seat, "first") })
	})
	if r.rng.IntN(3) == 0 {
		r.until(0, "splitting "+t.name, func(ctx context.Context) error {
			return r.visit(t, r.anyHost(), func(seat *member) error {
				_, err := seat.admin().Split(ctx, &kvdpb.ShardSplitRequest{Key: []byte("k")})
				return err
			})
		})
	}
	return t
}

// visit connects to the tenant's port on the given host, and calls do with that connection.
func (r *round) visit(t *tenant, host *member, do func(seat *member) error) error {
	seat := r.tenantMember(t, host)
	defer seat.cli.Close()
	return do(seat)
}

// tenantMember returns the host with a new client for the tenant's port. The caller must close that
// client.
func (r *round) tenantMember(t *tenant, host *member) *member {
	return &member{Machine: host.Machine, cli: r.connect(host.URL(t.port), "")}
}

// put writes a key and records it. All writes of one key must have the same padding.
func (t *tenant) put(ctx context.Context, seat *member, key string, padding ...byte) error {
	value := t.name + string(padding)
	_, err := seat.cli.Put(ctx, key, value)
	if err == nil {
		t.acknowledged[key] = value
	}
	return err
}

func (r *round) checkKeys(ctx context.Context, t *tenant, seat *member) error {
	all, err := seat.cli.Get(ctx, "", clientv3.WithPrefix())
	if err != nil {
		return err
	}
	stored := map[string]string{}
	for _, kv := range all.Kvs {
		stored[string(kv.Key)] = string(kv.Value)
		if !strings.HasPrefix(string(kv.Value), t.name) {
			r.Fail("tenant %s has the key %s of tenant %.8q", t.name, kv.Key, kv.Value)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(t.acknowledged)) {
		if stored[key] != t.acknowledged[key] {
			r.Fail("tenant %s has lost the acknowledged key %s", t.name, key)
		}
	}
	return nil
}
