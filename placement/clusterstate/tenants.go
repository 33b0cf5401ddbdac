package clusterstate

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// The host cluster stores the records of its tenants. Each record lists the tenant's members
// (seats). [State.Apply] enforces these invariants:
//
//   - A tenant number is never reused. Tenant members are only appended to the list, never change
//     their host, and stay removed once they are removed. So a tenant's member ID always refers to
//     the same host.
//   - A host runs at most one member of each tenant, and gets a new tenant member only while it
//     belongs to the host cluster. The removal of a host cannot complete while it still runs a
//     tenant member.
//   - No two serving tenants have the same name, and no two records have the same port.

// tenantKind is the name prefix of a tenant's record. The tenant's number follows it.
const tenantKind = RecordPrefix + "tenant/"

// Tenants returns the records of all tenants, sorted by tenant number. The caller must not modify
// them. When a record changes, later views hold a different pointer for it.
func (v *View) Tenants() []*kvdpb.Tenant { return v.tenants }

// LastTenant returns the highest tenant number that was ever assigned.
func (v *View) LastTenant() uint32 { return v.lastTenant }

// Tenant returns the record of the tenant with the given number, or nil.
func (v *View) Tenant(number uint32) *kvdpb.Tenant { return findTenant(v.tenants, number) }

// TenantNamed returns the serving tenant with the given name, or nil.
func (v *View) TenantNamed(name string) *kvdpb.Tenant {
	for _, t := range v.tenants {
		if t.Name == name && t.State == kvdpb.Tenant_SERVING {
			return t
		}
	}
	return nil
}

// BehindHostAuth reports whether only this host cluster's authentication, or the tenant's own,
// protects tenant t: t has no client CA, and is not marked as open.
func (v *View) BehindHostAuth(t *kvdpb.Tenant) bool {
	return v.Auth.Enabled() && len(t.ClientCa) == 0 && !t.Open
}

// TenantMembersOn counts the tenant members on a host.
func (v *View) TenantMembersOn(host uint64) int { return tenantMembersOn(v.tenants, host) }

func tenantMembersOn(tenants []*kvdpb.Tenant, host uint64) (n int) {
	for _, t := range tenants {
		if _, tenantMember := TenantMemberOn(t, host); tenantMember != nil {
			n++
		}
	}
	return n
}

// tenantsNeed reports whether a tenant could lose its quorum if the host stopped now. Joining
// tenant members do not count as voters.
func (v *View) tenantsNeed(host uint64, alive func(host uint64) bool) bool {
	return slices.ContainsFunc(v.tenants, func(t *kvdpb.Tenant) bool {
		votes, staying, here := 0, 0, false
		for _, tenantMember := range TenantMembers(t) {
			if tenantMember.State == kvdpb.Seat_JOINING {
				continue
			}
			votes++
			if tenantMember.State == kvdpb.Seat_SEATED && v.Member(tenantMember.Host) != nil && alive(tenantMember.Host) {
				staying++
			}
			here = here || tenantMember.Host == host
		}
		return here && !replication.IsQuorum(staying, votes)
	})
}

// TenantMembers iterates over a tenant's members and their IDs, skipping removed members.
func TenantMembers(t *kvdpb.Tenant) iter.Seq2[uint64, *kvdpb.Seat] {
	return func(yield func(uint64, *kvdpb.Seat) bool) {
		for i, tenantMember := range t.GetSeats() {
			if tenantMember.State != kvdpb.Seat_GONE && !yield(t.ClusterId+uint64(i)+1, tenantMember) {
				return
			}
		}
	}
}

// TenantMemberOf returns the record of the tenant member with the given ID, even if the member was
// removed. It returns nil for an unknown ID.
func TenantMemberOf(t *kvdpb.Tenant, member uint64) *kvdpb.Seat {
	if i := member - t.GetClusterId() - 1; i < uint64(len(t.GetSeats())) {
		return t.Seats[i]
	}
	return nil
}

// TenantMemberOn returns the ID and record of the tenant's member on a host. seat is nil if there
// is none.
func TenantMemberOn(t *kvdpb.Tenant, host uint64) (member uint64, tenantMember *kvdpb.Seat) {
	for member, tenantMember := range TenantMembers(t) {
		if tenantMember.Host == host {
			return member, tenantMember
		}
	}
	return 0, nil
}

// NextVersion returns a copy of a tenant's record with the next version number. The caller modifies
// it and submits it in ChangeTenants.
func NextVersion(t *kvdpb.Tenant) *kvdpb.Tenant {
	next := proto.CloneOf(t)
	next.Version++
	return next
}

func searchTenant(all []*kvdpb.Tenant, number uint32) (int, bool) {
	return slices.BinarySearchFunc(all, number, func(t *kvdpb.Tenant, n uint32) int { return cmp.Compare(t.GetNumber(), n) })
}

func findTenant(all []*kvdpb.Tenant, number uint32) *kvdpb.Tenant {
	if i, found := searchTenant(all, number); found {
		return all[i]
	}
	return nil
}

// changeTenants stores and deletes tenant records atomically.
func (s *State) changeTenants(c *kvdpb.ChangeTenants) *kvdpb.PlacementResult {
	if s.Level < version.Level4 {
		return Reject(kvdpb.PlacementResult_INVALID, "the cluster is at level %d, and tenants need level %d", s.Level, version.Level4)
	}
	next, last := slices.Clone(s.tenants), s.lastTenant
	for _, t := range c.GetDrop() {
		i, found := searchTenant(next, t.GetNumber())
		switch {
		case !found: // already dropped
		case next[i].Version != t.Version:
			return Reject(kvdpb.PlacementResult_STALE, "tenant %d has changed", t.Number)
		default:
			next = slices.Delete(next, i, i+1)
		}
	}
	for _, t := range c.GetPut() {
		before := findTenant(next, t.GetNumber())
		if before != nil && proto.Equal(before, t) {
			continue // an identical tenant record is already stored
		}
		if t.GetVersion() != before.GetVersion()+1 || (before == nil && (t.Number != last+1 || last == math.MaxUint32)) {
			return Reject(kvdpb.PlacementResult_STALE, "tenant %d has changed", t.GetNumber())
		}
		if err := errors.Join(checkTenant(t), checkTenantUpdate(before, t)); err != nil {
			return Reject(kvdpb.PlacementResult_INVALID, "%v", err)
		}
		if (t.Open || t.RestoreBump != 0) && s.Level < version.Level11 {
			return Reject(kvdpb.PlacementResult_INVALID, "the cluster is at level %d, and the tenant's record needs level %d", s.Level, version.Level11)
		}
		for _, tenantMember := range t.Seats[len(before.GetSeats()):] {
			if s.Members[tenantMember.Host] == nil {
				return Reject(kvdpb.PlacementResult_STALE, "member %016x does not exist", tenantMember.Host)
			}
		}
		if i, found := searchTenant(next, t.Number); found {
			next[i] = t
		} else {
			next, last = append(next, t), t.Number
		}
	}
	for _, t := range c.GetPut() {
		if other := conflictingTenant(next, t); other != nil {
			return Reject(kvdpb.PlacementResult_STALE, "tenant %d has the name or the port of tenant %d", other.Number, t.Number)
		}
	}
	for _, t := range slices.Concat(c.GetPut(), c.GetDrop()) {
		s.dirty.tenants[t.GetNumber()] = struct{}{}
		if s.Level >= version.Level5 {
			s.usedPorts = s.usedPorts.with(findTenant(s.tenants, t.GetNumber()).GetPort())
		}
	}
	s.tenants, s.lastTenant, s.dirty.meta = next, last, true
	return applied()
}

// conflictingTenant returns another record with t's name or port, or nil.
func conflictingTenant(all []*kvdpb.Tenant, t *kvdpb.Tenant) *kvdpb.Tenant {
	for _, other := range all {
		named := other.State == kvdpb.Tenant_SERVING && t.State == kvdpb.Tenant_SERVING && other.Name == t.Name
		if other.Number != t.Number && (named || (t.Port != 0 && other.Port == t.Port)) {
			return other
		}
	}
	return nil
}

// checkTenant validates a single record.
func checkTenant(t *kvdpb.Tenant) error {
	switch {
	case t.GetNumber() == 0 || t.Name == "" || t.ClusterId == 0 || t.ClusterId > math.MaxInt64:
		return fmt.Errorf("tenant %d has no number, name or cluster id", t.GetNumber())
	case t.Founders == 0 || t.Founders > MaxVoters || int(t.Founders) > len(t.Seats):
		return fmt.Errorf("tenant %d has %d founders among %d seats", t.Number, t.Founders, len(t.Seats))
	}
	for member, tenantMember := range TenantMembers(t) {
		if first, _ := TenantMemberOn(t, tenantMember.Host); first != member {
			return fmt.Errorf("tenant %d has two seats on member %016x", t.Number, tenantMember.Host)
		}
	}
	return nil
}

// checkTenantUpdate rejects an update of a tenant's record that changes fields that must stay
// fixed, because the tenant's running members depend on them.
func checkTenantUpdate(before, after *kvdpb.Tenant) error {
	if before == nil {
		return nil
	}
	if before.ClusterId != after.ClusterId || before.Founders != after.Founders || before.Level != after.Level ||
		before.Restored != after.Restored || len(after.Seats) < len(before.Seats) {
		return fmt.Errorf("tenant %d would have another beginning", after.Number)
	}
	for i, was := range before.Seats {
		now := after.Seats[i]
		if now.Host != was.Host || (was.Replica != 0 && now.Replica != was.Replica) || (was.State == kvdpb.Seat_GONE && now.State != was.State) {
			return fmt.Errorf("seat %d of tenant %d would be another one", i+1, after.Number)
		}
	}
	return nil
}

// checkTenants validates the records of a loaded state.
func (s *State) checkTenants() error {
	for i, t := range s.tenants {
		if err := checkTenant(t); err != nil {
			return err
		}
		if t.Number > s.lastTenant || (i > 0 && s.tenants[i-1].Number >= t.Number) {
			return fmt.Errorf("tenant %d is out of order", t.Number)
		}
	}
	return nil
}

// takeTenants calls add for each tenant record that was created or modified, and returns the
// records to delete.
func (s *State) takeTenants(add func(name []byte, m proto.Message) error) (gone []Record, err error) {
	for number := range s.dirty.tenants {
		name := RecordName(tenantKind, uint64(number))
		if t := findTenant(s.tenants, number); t != nil {
			err = errors.Join(err, add(name, t))
		} else {
			gone = append(gone, Record{Name: name})
		}
	}
	clear(s.dirty.tenants)
	return gone, err
}
