package clusterstate

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/version"
)

// View is a snapshot of the state that one replica of the placement group has applied. The view and
// everything it refers to are immutable.
type View struct {
	// ClusterID is zero until the bootstrap entry is applied.
	ClusterID uint64
	// Incarnation tells this cluster from others with the same ClusterID (see level.go). It
	// is zero below level 7.
	Incarnation uint64
	// BaseTerm is the last Raft term of the etcd cluster that this one was converted from, or 0.
	BaseTerm uint64
	// Index is the raft index of the last applied entry.
	Index uint64
	// Map maps keys to shards. It is never nil.
	Map *Map
	// Members is sorted by id.
	Members []*kvdpb.Member
	// Ownership identifies the owner of the placement group, which is the sequencer.
	Ownership ownership.State
	// WindowEnd is the exclusive end of the revision window: the sequencer may assign only
	// revisions below it.
	WindowEnd int64
	// CompactRevision is the oldest revision that clients can read through etcd's API.
	CompactRevision int64
	// Released is the Release command with which the previous sequencer gave up its role. It is nil
	// once the next sequencer serves.
	Released *kvdpb.PlacementRelease
	// Auth holds users and roles. It is never nil.
	Auth *authstate.State

	// Departing lists the removed members that still have replicas, sorted by ID.
	Departing []*kvdpb.Member
	// Settings holds the cluster settings. It is never nil.
	Settings *kvdpb.ClusterSettings
	// SettingsVersion increases with every change of Settings.
	SettingsVersion uint64
	// ReplicasLimited is set while the default replica count stays at three for lack of disk space.
	ReplicasLimited bool
	// MergedEntries is the sum of the last Raft indexes of the shards that merges have removed.
	MergedEntries uint64

	// compactedBefore is the previous value of CompactRevision, or nil if this process has not seen
	// it change.
	compactedBefore *int64

	level         version.Level
	replicasScale bool
	// historyFloor is the oldest revision that replicas keep, and times holds the revision
	// timestamps. See history.go.
	historyFloor int64
	lastRecovery *kvdpb.PlacementState_LastRecovery
	times        Times
	backup       *kvdpb.NoteBackup
	limits       []*kvdpb.Limit
	tenants      []*kvdpb.Tenant
	lastTenant   uint32
	usedPorts    portSet
	// ReplicaID is the placement group replica ID for the next member.
	ReplicaID uint64
	// nextShard is the id that the next shard gets.
	nextShard uint64

	dead      map[uint64]struct{}
	removed   map[uint64]struct{}
	Alarms    []*kvdpb.Alarm
	Downgrade *kvdpb.Downgrade
	standby   *kvdpb.Standby
	origin    *kvdpb.StandbyOrigin
	rollback  *kvdpb.RollbackReport
}

// Initialized reports whether the bootstrap entry, which creates the cluster, has been applied.
func (v *View) Initialized() bool { return v.ClusterID != 0 }

// Member returns a member by id; nil if there is none.
func (v *View) Member(id uint64) *kvdpb.Member {
	i, ok := slices.BinarySearchFunc(v.Members, id, func(m *kvdpb.Member, id uint64) int { return cmp.Compare(m.Id, id) })
	if !ok {
		return nil
	}
	return v.Members[i]
}

// Peer returns the member with the given ID, or nil. Unlike Member, it also finds a member that is
// being removed.
func (v *View) Peer(id uint64) *kvdpb.Member {
	if m := v.Member(id); m != nil {
		return m
	}
	for _, m := range v.Departing {
		if m.Id == id {
			return m
		}
	}
	return nil
}

// Name returns a member's name for messages, with control characters escaped. It returns the ID in
// hexadecimal, as etcdctl shows it, if the member is unknown or has never started.
func (v *View) Name(member uint64) string {
	if name := v.Peer(member).GetName(); name != "" {
		return textutil.OneLine(name)
	}
	return fmt.Sprintf("%x", member)
}

// Departs reports whether a member was removed and still has replicas.
func (v *View) Departs(member uint64) bool { return v.Member(member) == nil && v.Peer(member) != nil }

// Removed reports whether the removal of a member is complete. Its ID can never be used again.
func (v *View) Removed(member uint64) bool {
	_, ok := v.removed[member]
	return ok
}

// RemovedMembers returns the IDs of the members whose removal is complete.
func (v *View) RemovedMembers() []uint64 { return slices.Sorted(maps.Keys(v.removed)) }

// Dead reports whether a shard no longer exists, because its split was aborted or it was merged
// into another shard.
func (v *View) Dead(shard uint64) bool {
	_, ok := v.dead[shard]
	return ok
}

// CompactedBefore returns the compaction revision that was in effect before the compaction at rev.
// It returns rev if this process has not seen the earlier value. As in etcd, the earlier value is
// kept only in memory.
func (v *View) CompactedBefore(rev int64) int64 {
	switch {
	case v.CompactRevision < rev: // This view has not applied the compaction yet.
		return v.CompactRevision
	case v.CompactRevision == rev && v.compactedBefore != nil:
		return *v.compactedBefore
	}
	return rev
}

// SameNews reports whether v and old are equal in all fields that subscribers are notified about.
// Changes of the revision window or the applied index, for example, do not count. A standby's
// revision counts once per second, and whenever it begins or ceases to need a timestamp.
func (v *View) SameNews(old *View) bool {
	return old != nil && v.Map == old.Map && v.Auth == old.Auth && v.CompactRevision == old.CompactRevision && v.HistoryFloor() == old.HistoryFloor() &&
		v.Ownership.Epoch == old.Ownership.Epoch && v.Ownership.Serving == old.Ownership.Serving &&
		v.Ownership.Released == old.Ownership.Released &&
		slices.Equal(v.Alarms, old.Alarms) && v.Downgrade == old.Downgrade && slices.Equal(v.limits, old.limits) &&
		slices.Equal(v.tenants, old.tenants) &&
		v.OwnsHistory() == old.OwnsHistory() && v.standby.GetArrivedMs()/1000 == old.standby.GetArrivedMs()/1000 &&
		v.arrivalUndated() == old.arrivalUndated()
}

// arrivalUndated reports whether the cluster is a standby whose revision has no timestamp yet.
func (v *View) arrivalUndated() bool {
	if v.standby.GetArrivedMs() == 0 {
		return false
	}
	newest, _ := v.Times().Newest()
	return newest.Revision < v.WindowEnd-1
}

// View returns the state as a view that shares unchanged parts with old, which may be nil. index is
// the last applied entry.
func (s *State) View(old *View, index uint64) *View {
	v := &View{
		ClusterID:       s.clusterID,
		Incarnation:     s.incarnation,
		BaseTerm:        s.baseTerm,
		Index:           index,
		Ownership:       s.Own,
		WindowEnd:       s.WindowEnd,
		CompactRevision: s.compactRevision,
		Released:        s.released,
		Auth:            s.Auth,
		level:           s.Level,
		nextShard:       s.NextShard,
		Alarms:          s.Alarms,
		Downgrade:       s.downgrade,
		standby:         s.standby,
		origin:          s.origin,
		rollback:        s.rollback,
		historyFloor:    s.historyFloor,
		lastRecovery:    s.lastRecovery,
		times:           s.times,
		backup:          s.backup,
		limits:          s.limits,
		tenants:         s.tenants,
		lastTenant:      s.lastTenant,
		usedPorts:       s.usedPorts,
		ReplicasLimited: s.Elastic.replicasLimited,
		replicasScale:   s.Elastic.replicasScale,
		MergedEntries:   s.Elastic.mergedEntries,
	}
	if old != nil {
		v.compactedBefore = old.compactedBefore
		if v.CompactRevision != old.CompactRevision {
			before := old.CompactRevision
			v.compactedBefore = &before
		}
	}
	if old != nil && old.Map.version == s.version && old.ClusterID == s.clusterID {
		v.Map, v.Members, v.dead = old.Map, old.Members, old.dead
		v.Departing, v.removed, v.ReplicaID = old.Departing, old.removed, old.ReplicaID
		v.Settings, v.SettingsVersion = old.Settings, old.SettingsVersion
		return v
	}
	v.Map = newMap(s.version, s.Shards, s.inOrder())
	v.Members = make([]*kvdpb.Member, 0, len(s.Members))
	for _, id := range slices.Sorted(maps.Keys(s.Members)) {
		v.Members = append(v.Members, s.Members[id])
	}
	v.dead = maps.Clone(s.Dead)
	for _, id := range slices.Sorted(maps.Keys(s.Elastic.departing)) {
		v.Departing = append(v.Departing, s.Elastic.departing[id])
	}
	v.removed, v.ReplicaID = maps.Clone(s.Elastic.removed), s.replicaID()
	v.Settings, v.SettingsVersion = s.Elastic.Settings, s.Elastic.settingsVersion
	if v.Settings == nil {
		v.Settings = &kvdpb.ClusterSettings{}
	}
	return v
}
