package events

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/store/eventlog"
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
		d.add(kvdpb.ClusterEvent_TENANT, "%s was purged", eventlog.Tenant(before[number]))
	}
}

func (d *diff) tenant(old, t *kvdpb.Tenant) {
	add := func(what string) *kvdpb.ClusterEvent {
		return d.add(kvdpb.ClusterEvent_TENANT, "%s %s", eventlog.Tenant(t), what)
	}
	if what := stateChange(old, t); what != "" {
		d.add(kvdpb.ClusterEvent_TENANT, "tenant %s (number %d) %s", t.Name, t.Number, what)
	}
	if old == nil {
		return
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
	if t.Open && !old.Open {
		add("was marked as open")
	} else if old.Open && !t.Open {
		add("is no longer marked as open")
	}
	for i, seat := range t.Seats {
		switch {
		case i < len(old.Seats) && old.Seats[i].State == seat.State:
		case d.explained(t.ClusterId + uint64(i) + 1):
		case seat.State == kvdpb.Seat_SEATED:
			add("has a new member on " + d.name(seat.Host)).MemberId = seat.Host
		case seat.State == kvdpb.Seat_GONE:
			add("has left " + d.name(seat.Host)).MemberId = seat.Host
		}
	}
}

// stateChange describes how a tenant has reached its state, or returns "" if that has not changed.
// old is nil for a new tenant.
func stateChange(old, t *kvdpb.Tenant) string {
	switch {
	case old != nil && old.State == t.State:
		return ""
	case t.State == kvdpb.Tenant_RESTORING:
		return "is being restored"
	case old == nil:
		return "was created"
	case t.State == kvdpb.Tenant_DELETED:
		return "was deleted"
	case old.State == kvdpb.Tenant_DELETED:
		return "was undeleted"
	}
	return "was restored"
}
