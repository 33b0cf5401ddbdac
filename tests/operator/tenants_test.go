package operator

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/traffic"
)

// maxTenants is the most tenants that a round creates, and the number of tenant ports per member.
const maxTenants = 4

// firstTenants creates the initial tenants, one for each way in which clients connect.
func (g *game) firstTenants() error {
	g.note("--- tenants")
	rng := rand.New(rand.NewPCG(g.seed, 3))
	if err := g.createTenant(rng); err != nil {
		return err
	}
	return g.createTenant(rng)
}

// named returns the tenant in all that has the given name and state, or nil if there is none.
func named(all []*kvdpb.TenantStatus, name string, state kvdpb.Tenant_State) *kvdpb.TenantStatus {
	for _, s := range all {
		if s.Tenant.Name == name && s.Tenant.State == state {
			return s
		}
	}
	return nil
}

// bringAbout runs a command until kvctl tenant list shows a tenant with the given name and state,
// and with a tenant number different from the argument but. A command that failed may still have
// taken effect, and is then not repeated.
func (g *game) bringAbout(command, name string, state kvdpb.Tenant_State, but uint32) (record *kvdpb.Tenant, err error) {
	accepted := false
	err = g.await(fmt.Sprintf("tenant %s is %s", name, state), func() error {
		var refused error
		if !accepted {
			refused = g.desk.try(g.ctx, command)
			accepted = refused == nil
		}
		all, err := g.desk.tenants(g.ctx)
		if record = named(all, name, state).GetTenant(); record == nil || record.Number == but {
			return errors.Join(errors.New("it is not listed so"), refused, err)
		}
		return nil
	})
	return record, err
}

// serving returns the tenants that are not deleted.
func (g *game) serving() []*tenant {
	return slices.DeleteFunc(slices.Clone(g.tenants), func(t *tenant) bool { return t.deleted != nil })
}

// createTenant creates a tenant with its own clients, and sometimes with two shards.
func (g *game) createTenant(rng *rand.Rand) error {
	n := len(g.tenants)
	if n == maxTenants {
		g.note("there are %d tenants", n)
		return nil
	}
	name := fmt.Sprint("team", n+1)
	record, err := g.bringAbout("kvctl tenant create "+name, name, kvdpb.Tenant_SERVING, 0)
	if err != nil {
		return err
	}
	t := &tenant{name: name, number: record.Number, place: record.Port, anywhere: n%2 == 1}
	if err := g.accompany(t, rng.Uint64()); err != nil {
		t.close()
		return err
	}
	g.tenants = append(g.tenants, t)
	if err := g.loadTenant(t); err != nil || rng.IntN(2) == 0 {
		return err
	}
	return g.propose(fmt.Sprintf("kvctl --tenant %s shard split %s", name, traffic.Key(rng.IntN(traffic.Keys))))
}

// loadTenant writes another megabyte of bulk data to the tenant.
func (g *game) loadTenant(t *tenant) error {
	ctx, cancel := context.WithTimeout(g.ctx, adviceTimeout)
	defer cancel()
	if err := t.cargo.Load(ctx, 1); err != nil {
		return fmt.Errorf("tenant %s: %w", t.name, err)
	}
	return nil
}

// oneTenant returns a random tenant that is not deleted. At least one such tenant always exists.
func (g *game) oneTenant(rng *rand.Rand) *tenant {
	all := g.serving()
	return all[rng.IntN(len(all))]
}

// deleteTenant deletes a tenant while its clients keep sending requests. Its data must survive all
// later faults until it is undeleted.
func (g *game) deleteTenant(rng *rand.Rand) error {
	if len(g.serving()) == 1 {
		g.note("only one tenant serves")
		return nil
	}
	t := g.oneTenant(rng)
	t.deleted = t.company.Strike()
	_, err := g.bringAbout("kvctl tenant delete "+t.name, t.name, kvdpb.Tenant_DELETED, 0)
	return err
}

func (g *game) undeleteTenant(*rand.Rand) error {
	i := slices.IndexFunc(g.tenants, func(t *tenant) bool { return t.deleted != nil })
	if i < 0 {
		g.note("no tenant is deleted")
		return nil
	}
	return g.undelete(g.tenants[i])
}

func (g *game) undelete(t *tenant) error {
	if _, err := g.bringAbout("kvctl tenant undelete "+t.name, t.name, kvdpb.Tenant_SERVING, 0); err != nil {
		return err
	}
	t.deleted.Over(reconnect)
	t.deleted = nil
	return nil
}

// renameTenant renames a tenant, which closes its connections but keeps its port.
func (g *game) renameTenant(rng *rand.Rand) error {
	t := g.oneTenant(rng)
	before := t.name
	t.name = fmt.Sprintf("team%d-%08x", t.place, rng.Uint32())
	defer t.company.Strike().Over(reconnect)
	_, err := g.bringAbout(fmt.Sprintf("kvctl tenant rename %s %s", before, t.name), t.name, kvdpb.Tenant_SERVING, 0)
	return err
}

// restoreTenant replaces a tenant with its snapshot, and purges the original. The clients pause
// meanwhile and the revision is preserved, so their responses must still form one history.
func (g *game) restoreTenant(rng *rand.Rand) error {
	t := g.oneTenant(rng)
	before := t.number
	release := t.company.Hold()
	err := g.replaceBySnapshot(t)
	t.company.Strike().Over(reconnect)
	release()
	if err != nil {
		return err
	}
	return g.insist(fmt.Sprintf("kvctl tenant purge %s --number %d", t.name, before))
}

func (g *game) replaceBySnapshot(t *tenant) error {
	if err := g.insist(fmt.Sprintf("rm -f tenant.db && kvctl --tenant %s snapshot save tenant.db", t.name)); err != nil {
		return err
	}
	record, err := g.bringAbout(fmt.Sprintf("kvctl tenant restore %s tenant.db --bump-revision 0", t.name), t.name, kvdpb.Tenant_SERVING, t.number)
	t.number = record.GetNumber()
	return err
}
