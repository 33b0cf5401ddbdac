package clusterstate

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

func tenantState(t *testing.T) *State {
	s := servingState(t, 3)
	want(t, none, do(s, &kvdpb.RaiseLevel{Level: uint32(version.Level4), Members: s.Everybody()}))
	return s
}

func newTenant(s *State, name string) *kvdpb.Tenant {
	n := s.lastTenant + 1
	one := &kvdpb.Tenant{Number: n, Version: 1, ClusterId: 1000 * uint64(n), Name: name, Founders: 3, Level: uint32(s.Level)}
	for i, host := range s.Everybody() {
		one.Seats = append(one.Seats, &kvdpb.Seat{Host: host, Replica: uint64(i) + 1})
	}
	return one
}

func putTenants(s *State, all ...*kvdpb.Tenant) *kvdpb.PlacementResult {
	return do(s, &kvdpb.ChangeTenants{Put: all})
}

func edited(t *kvdpb.Tenant, edit func(*kvdpb.Tenant)) *kvdpb.Tenant {
	next := NextVersion(t)
	edit(next)
	return next
}

func TestCreatingTenantIsRejectedBelowCompatibilityLevel4(t *testing.T) {
	s := historyState(t)
	c := &kvdpb.ChangeTenants{Put: []*kvdpb.Tenant{newTenant(s, "a")}}
	want(t, invalid, do(s, c))
}

func TestChangeTenantsIsAtomic(t *testing.T) {
	s := tenantState(t)
	before, a := s.View(nil, 1), newTenant(s, "a")
	a.Port = 1
	want(t, none, putTenants(s, a))
	want(t, none, putTenants(s, a))
	require.False(t, s.View(before, 2).SameNews(before))
	require.Empty(t, before.Tenants(), "a view stays what it was")

	b := newTenant(s, "a")
	want(t, stale, putTenants(s, b))
	b.Name, b.Port = "b", 1
	want(t, stale, putTenants(s, b))
	// Tenant b takes over the name and port of tenant a in one command.
	b.Name = "a"
	deleted := edited(a, func(t *kvdpb.Tenant) { t.State, t.Port = kvdpb.Tenant_DELETED, 0 })
	want(t, stale, putTenants(s, deleted, NextVersion(b)))
	require.Same(t, a, s.View(nil, 1).TenantNamed("a"))
	want(t, none, putTenants(s, deleted, b))
	require.Same(t, b, s.View(nil, 1).TenantNamed("a"))

	want(t, stale, do(s, &kvdpb.ChangeTenants{Drop: []*kvdpb.Tenant{a}}))
	want(t, none, do(s, &kvdpb.ChangeTenants{Drop: []*kvdpb.Tenant{deleted, b}}))
	want(t, stale, putTenants(s, b))
	require.EqualValues(t, 2, s.View(nil, 1).LastTenant(), "numbers do not come again")
	require.NoError(t, s.Check())
}

func TestTenantMemberIdentityIsImmutable(t *testing.T) {
	s := tenantState(t)
	a := newTenant(s, "a")
	a.Seats[2].State = kvdpb.Seat_GONE
	want(t, none, putTenants(s, a))
	for _, edit := range []func(*kvdpb.Tenant){
		func(t *kvdpb.Tenant) { t.ClusterId++ },
		func(t *kvdpb.Tenant) { t.Founders-- },
		func(t *kvdpb.Tenant) { t.Name = "" },
		func(t *kvdpb.Tenant) { t.Seats = t.Seats[:2] },
		func(t *kvdpb.Tenant) { t.Seats[0].Host, t.Seats[1].Host = t.Seats[1].Host, t.Seats[0].Host },
		func(t *kvdpb.Tenant) { t.Seats[0].Replica = 9 },
		func(t *kvdpb.Tenant) { t.Seats[2].State = kvdpb.Seat_JOINING },
		func(t *kvdpb.Tenant) { t.Seats = append(t.Seats, &kvdpb.Seat{Host: t.Seats[0].Host}) },
	} {
		want(t, invalid, putTenants(s, edited(a, edit)))
	}
	want(t, stale, putTenants(s, edited(a, func(t *kvdpb.Tenant) { t.Seats = append(t.Seats, &kvdpb.Seat{Host: 7}) })))
	again := edited(a, func(t *kvdpb.Tenant) { t.Seats = append(t.Seats, &kvdpb.Seat{Host: t.Seats[2].Host}) })
	want(t, none, putTenants(s, again))
	member, _ := TenantMemberOn(again, a.Seats[2].Host)
	require.Equal(t, a.ClusterId+4, member, "on the same host it is another member")
	require.Nil(t, TenantMemberOf(again, a.ClusterId))
	require.Nil(t, TenantMemberOf(nil, 1))
}

func TestHostRemovalCompletesOnlyAfterItsTenantMembersAreRemoved(t *testing.T) {
	s := tenantState(t)
	added := s.AddMember(&kvdpb.AddMember{Member: &kvdpb.Member{Id: 7, PeerUrls: []string{"http://seven:1"}}})
	require.Zero(t, added.Rejection)
	a := newTenant(s, "a")
	a.Seats, a.Founders = []*kvdpb.Seat{{Host: 7, Replica: 1}}, 1
	want(t, none, putTenants(s, a))
	require.Zero(t, s.RemoveMember(&kvdpb.RemoveMember{Id: 7}).Rejection)
	require.True(t, s.View(nil, 1).Needs(7))
	require.Equal(t, kvdpb.PlacementResult_BUSY, s.ForgetMember(&kvdpb.ForgetMember{Id: 7}).Rejection)
	other := s.Everybody()[0]
	want(t, none, putTenants(s, edited(a, func(t *kvdpb.Tenant) {
		t.Seats[0].State, t.Seats = kvdpb.Seat_GONE, append(t.Seats, &kvdpb.Seat{Host: other})
	})))
	require.False(t, s.View(nil, 1).Needs(7))
	require.Zero(t, s.ForgetMember(&kvdpb.ForgetMember{Id: 7}).Rejection)
}

func TestTenantsArePersisted(t *testing.T) {
	s, st := tenantState(t), &memoryStorage{}
	for _, name := range []string{"a", "b", "c"} {
		want(t, none, putTenants(s, newTenant(s, name)))
		st.take(t, s)
	}
	want(t, none, do(s, &kvdpb.ChangeTenants{Drop: s.tenants[2:]}))
	st.take(t, s)
	loaded, err := LoadState(st)
	require.NoError(t, err)
	require.Len(t, loaded.tenants, 2)
	require.True(t, proto.Equal(s.Proto(), loaded.Proto()))
}

func TestNewTenantStartsAtCompatibilityLevelChosenAtCreation(t *testing.T) {
	birth, err := TenantBootstrap(newTenant(tenantState(t), "a"), [][]byte{[]byte("m")})
	require.NoError(t, err)
	birth.Init.Revision, birth.Init.CompactRevision = 9, 5
	s := NewState()
	require.Zero(t, s.Apply(Command(birth.Init)).Rejection)
	v := s.View(nil, 1)
	require.Equal(t, version.Level4, v.Level())
	require.EqualValues(t, 5, v.HistoryFloor())
	require.Equal(t, []uint64{1001, 1002, 1003}, v.Everybody())
	require.Equal(t, 2, v.Map.Len())
}
