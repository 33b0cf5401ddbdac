package events

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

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
	switch e.MemberId = leader; {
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
