package events

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// tenants describes the changes of the tenants' records, which only the host cluster has.
func (d *diff) tenants() {
	if slices.Equal(d.old.Tenants(), d.now.Tenants()) {
		return
	}
	before := map[uint32]*kvdpb.Tenant{}
	for _, t := range d.old.Tenants() {
		before[t.Number] = t
	}
	for _, t := range d.now.Tenants() {
		if old := before[t.Number]; old != t {
			d.tenant(old, t)
		}
		delete(before, t.Number)
	}
	for _, number := range slices.Sorted(maps.Keys(before)) {
		d.add(kvdpb.ClusterEvent_TENANT, "tenant %s was purged", before[number].Name)
	}
}

func (d *diff) tenant(old, t *kvdpb.Tenant) {
	add := func(what string) *kvdpb.ClusterEvent {
		return d.add(kvdpb.ClusterEvent_TENANT, "tenant %s %s", t.Name, what)
	}
	if old == nil {
		add("was created")
		return
	}
	if old.State != t.State && t.State == kvdpb.Tenant_DELETED {
		add("was deleted")
	} else if old.State != t.State && t.State == kvdpb.Tenant_SERVING {
		add("was restored")
	}
	if old.Name != t.Name {
		add("was renamed from " + old.Name)
	}
	if !proto.Equal(old.Limits, t.Limits) {
		add("has new limits")
	}
	if old.Port != t.Port {
		add("changed its port")
	}
	if !slices.Equal(old.ClientCa, t.ClientCa) {
		add("changed its client CA")
	}
	for i, seat := range t.Seats {
		switch {
		case i < len(old.Seats) && old.Seats[i].State == seat.State:
		case seat.State == kvdpb.Seat_SEATED:
			add("has a new member on " + d.name(seat.Host)).MemberId = seat.Host
		case seat.State == kvdpb.Seat_GONE:
			add("has left " + d.name(seat.Host)).MemberId = seat.Host
		}
	}
}
