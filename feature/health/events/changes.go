package events

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/eventlog"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// diff collects the differences between two states of the cluster.
type diff struct {
	old, now  *clusterstate.View
	explained func(tenantMember uint64) bool
	events    []*kvdpb.ClusterEvent
}

// Changes describes how the cluster state has changed. If the leader has changed, it reports only
// that, because all other differences were made by the previous leader. It leaves out the tenant
// members for which explained is true.
func Changes(old, now *clusterstate.View, explained func(tenantMember uint64) bool) []*kvdpb.ClusterEvent {
	d := &diff{old: old, now: now, explained: explained}
	if old.Ownership.Epoch != now.Ownership.Epoch {
		d.leader()
		return d.events
	}
	if !old.Initialized() {
		return nil
	}
	if old.Map != now.Map { // a change of members also replaces the map
		d.shards()
		d.members()
	}
	d.alarms()
	d.settings()
	d.limits()
	d.tenants()
	return d.events
}

func (d *diff) add(kind kvdpb.ClusterEvent_Kind, format string, args ...any) *kvdpb.ClusterEvent {
	e := &kvdpb.ClusterEvent{Kind: kind, Message: fmt.Sprintf(format, args...)}
	d.events = append(d.events, e)
	return e
}

func (d *diff) name(member uint64) string {
	return cmp.Or(d.now.Peer(member).GetName(), d.old.Peer(member).GetName(), fmt.Sprintf("%x", member))
}

func (d *diff) leader() {
	before, leader := d.old.Ownership, d.now.Ownership.Member
	e := d.add(kvdpb.ClusterEvent_LEADER, "%s became the leader", d.name(leader))
	e.MemberId = leader
	switch {
	case before.Member == 0:
	case before.Released:
		e.Reason = d.name(before.Member) + " had released the leadership"
	case before.Member == leader:
		e.Reason = "it was elected again"
	default:
		e.Reason, e.Warning = "it was elected without a handover from "+d.name(before.Member), true
	}
}

func (d *diff) members() {
	add := func(m *kvdpb.Member, what string) {
		d.add(kvdpb.ClusterEvent_MEMBER, "%s %s", d.name(m.Id), what).MemberId = m.Id
	}
	for _, m := range d.now.Members {
		switch old := d.old.Member(m.Id); {
		case d.old.Departs(m.Id):
			add(m, "stays in the cluster: its removal was canceled")
		case old == nil && m.Learner:
			add(m, "was added as a learner")
		case old == nil:
			add(m, "was added as a member")
		case old.Name == "" && m.Name != "":
			add(m, fmt.Sprintf("has joined with the ID %x", m.Id))
		case old.Learner && !m.Learner:
			add(m, "was promoted")
		case !slices.Equal(old.PeerUrls, m.PeerUrls):
			add(m, "has new peer URLs")
		}
	}
	for _, m := range slices.Concat(d.old.Members, d.old.Departing) {
		if d.now.Peer(m.Id) == nil {
			add(m, "was removed")
		} else if d.now.Departs(m.Id) && !d.old.Departs(m.Id) {
			add(m, "is being removed")
		}
	}
}

var alarmCauses = map[kvdpb.Alarm_Cause]string{
	kvdpb.Alarm_REQUESTED: "a client requested it", kvdpb.Alarm_QUOTA: "the store exceeds its quota",
	kvdpb.Alarm_DISK: "the disk is nearly full", kvdpb.Alarm_CHECK: "a replica has diverged",
}

func (d *diff) alarms() {
	if slices.Equal(d.old.Alarms, d.now.Alarms) {
		return
	}
	has := func(v *clusterstate.View, a *kvdpb.Alarm) bool {
		return slices.ContainsFunc(v.Alarms, func(b *kvdpb.Alarm) bool { return a.Member == b.Member && a.Type == b.Type && a.Cause == b.Cause })
	}
	add := func(a *kvdpb.Alarm, what string) *kvdpb.ClusterEvent {
		name := strings.ReplaceAll(a.Type.String(), "_", "")
		if a.Member != 0 {
			name += " of " + d.name(a.Member)
		}
		e := d.add(kvdpb.ClusterEvent_ALARM, "the alarm %s %s", name, what)
		e.MemberId, e.Shards = a.Member, a.Shards
		return e
	}
	for _, a := range d.old.Alarms {
		switch {
		case has(d.now, a):
		case slices.ContainsFunc(d.now.Alarms, func(b *kvdpb.Alarm) bool { return a.Member == b.Member && a.Type == b.Type }):
			// The alarm stays active for another cause.
		default:
			add(a, "was cleared")
		}
	}
	for _, a := range d.now.Alarms {
		if !has(d.old, a) {
			e := add(a, "was raised")
			e.Reason, e.Warning = alarmCauses[a.Cause], true
		}
	}
}

func (d *diff) settings() {
	const kind = kvdpb.ClusterEvent_SETTING
	if d.old.Level() != d.now.Level() {
		d.add(kind, "the cluster's level rose from %d to %d", d.old.Level(), d.now.Level())
	}
	if was, is := d.old.Auth.Enabled(), d.now.Auth.Enabled(); is && !was {
		d.add(kind, "authentication was enabled")
	} else if was && !is {
		d.add(kind, "authentication was disabled").Warning = true
	}
	if d.old.SettingsVersion == d.now.SettingsVersion {
		return
	}
	before := clusterstate.Settings(d.old.Settings)
	for i, s := range clusterstate.Settings(d.now.Settings) {
		if s != before[i] {
			d.add(kind, "the setting %s changed from %s to %s", s.Name, settingValue(before[i]), settingValue(s))
		}
	}
}

func settingValue(s clusterstate.Setting) string {
	switch {
	case !s.Set:
		return "its default"
	case s.Value == "":
		return "an empty value"
	case s.Name == "backup-target": // a tenant's users may not see it
		return "a location (not shown)"
	}
	return s.Value
}

func (d *diff) limits() {
	if clusterstate.SameLimits(d.old, d.now) {
		return
	}
	for _, l := range d.now.Limits() {
		if !proto.Equal(l, d.old.Limit(l.Name)) {
			d.add(kvdpb.ClusterEvent_SETTING, "the rate limit %s was set", l.Name)
		}
	}
	for _, l := range d.old.Limits() {
		if d.now.Limit(l.Name) == nil {
			d.add(kvdpb.ClusterEvent_SETTING, "the rate limit %s was removed", l.Name)
		}
	}
}

// shards describes the shard operations that have ended.
func (d *diff) shards() {
	add := func(first, second uint64, format string) *kvdpb.ClusterEvent {
		e := d.add(kvdpb.ClusterEvent_SHARD, format, first, second)
		e.Shards = []uint64{first, second}
		return e
	}
	for _, s := range d.now.Map.Live() {
		switch old := d.old.Map.ByID(s.Shard); {
		case old == s:
		case old == nil || old.Phase != s.Phase:
			add(s.Parent, s.Shard, "shard %d was split, and shard %d begins at ").Message += keyspace.Format(s.Start)
		default:
			d.replicas(old, s)
			if m := old.Merge; m.GetLeft() == s.Shard && s.Merge.GetAttempt() != m.Attempt && d.now.Map.ByID(m.Right) != nil {
				e := add(m.Right, m.Left, "the merge of shard %d into shard %d was aborted")
				e.Error, e.Warning = cmp.Or(m.Reason, s.MergeFailure.GetReason()), true
			}
		}
	}
	for _, s := range d.old.Map.Live() {
		if d.now.Map.ByID(s.Shard) == nil {
			add(s.Shard, d.now.Map.Lookup(s.Start).GetShard(), "shard %d was merged into shard %d")
		}
	}
	for _, s := range d.old.Map.Seeding() {
		if d.now.Map.ByID(s.Shard) == nil {
			add(s.Parent, s.Shard, "the split of shard %d into the new shard %d was aborted").Warning = true
		}
	}
}

func (d *diff) replicas(old, now *kvdpb.Descriptor) {
	add := func(r *kvdpb.Replica, what string) *kvdpb.ClusterEvent {
		e := d.add(kvdpb.ClusterEvent_SHARD, "the replica of shard %d on %s %s", now.Shard, d.name(r.Member), what)
		e.Shards, e.MemberId = []uint64{now.Shard}, r.Member
		return e
	}
	for _, r := range now.Replicas {
		switch before := old.ReplicaByID(r.Replica); {
		case r.Leaving && before.GetJoining() && !before.Leaving:
			add(r, "was canceled before it was complete").Warning = true
		case !r.Leaving && !r.Joining && (before == nil || before.Joining):
			add(r, "is complete")
		}
	}
	for _, r := range old.Replicas {
		if now.ReplicaByID(r.Replica) == nil {
			add(r, "was removed")
		}
	}
}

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
