package clusterstate

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"

	"github.com/kvd-io/kvd/internal/protoutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/version"
)

// FirstShard is the lowest shard ID. ID 1 is the placement group.
const FirstShard = 2

// FirstRevision is the current revision of a cluster that was never written to,
// as in etcd.
const FirstRevision = 1

// State is the replicated state of the placement group. One goroutine applies commands in log
// order. Each result depends only on the state and the command.
//
// Members and descriptors that the state holds are never changed in place, so
// views may share them.
type State struct {
	clusterID   uint64
	incarnation uint64
	baseTerm    uint64
	initialized bool
	// Level is the cluster compatibility level. It selects the behavior of commands that changed
	// between releases.
	Level version.Level
	// version increases with every command that actually changes members or descriptors.
	version   uint64
	Members   map[uint64]*kvdpb.Member
	Shards    map[uint64]*kvdpb.Descriptor
	Dead      map[uint64]struct{}
	NextShard uint64
	// WindowEnd is the exclusive end of the revision window: the sequencer may assign only
	// revisions below it.
	WindowEnd       int64
	compactRevision int64
	// historyFloor is the oldest revision that replicas keep, and times holds the revision
	// timestamps (see history.go). Both are zero below compatibility level 3.
	historyFloor int64
	times        Times
	// lastRecovery holds the history for a while (see history.go). It may be nil.
	lastRecovery *kvdpb.PlacementState_LastRecovery
	// backup is the progress of the continuous backup, or nil if none is recorded (see backup.go).
	// It is replaced, never modified in place.
	backup *kvdpb.NoteBackup
	// limits holds the rate limits, sorted by name. The slice is replaced, never modified in place.
	limits []*kvdpb.Limit
	// tenants holds the tenant records, sorted by tenant number. The slice is replaced, never
	// modified in place.
	tenants    []*kvdpb.Tenant
	lastTenant uint32
	usedPorts  portSet
	Own        ownership.State
	// released is the Release command with which the previous sequencer gave up its role. The
	// command holds that sequencer's last response to each member, which the next sequencer needs
	// to answer retries. It is kept until the next sequencer serves.
	released *kvdpb.PlacementRelease
	// Auth holds the users and roles. It is never nil.
	Auth *authstate.State
	// Alarms are the active alarms, sorted by compareAlarms. The slice is replaced, never changed.
	Alarms    []*kvdpb.Alarm
	downgrade *kvdpb.Downgrade
	// standby is nil unless the cluster is a standby. It is replaced, never modified in place.
	// setStandby keeps Auth consistent with it.
	standby *kvdpb.Standby
	// rollback is the latest report on the etcd that is kept in sync for a rollback, or nil.
	rollback *kvdpb.RollbackReport
	// origin describes the source cluster that this cluster replaced at a migration's cutover, if
	// any.
	origin  *kvdpb.StandbyOrigin
	Elastic elastic
	order   order

	dirty dirty
}

// dirty tracks the records that changed since the last TakeChanges.
type dirty struct {
	meta    bool
	auth    dirtyAuth
	members map[uint64]struct{}
	shards  map[uint64]struct{}
	dead    map[uint64]struct{}
	// times holds the changed timestamp blocks, keyed by their first revision. A nil block was
	// deleted.
	times   map[int64]*kvdpb.RevisionTimes
	limits  map[string]struct{}
	tenants map[uint32]struct{}
}

// NewState returns the state before the first log entry.
func NewState() *State {
	return &State{
		Auth:    authstate.New(),
		Members: map[uint64]*kvdpb.Member{},
		Shards:  map[uint64]*kvdpb.Descriptor{},
		Dead:    map[uint64]struct{}{},
		Elastic: newElastic(),
		order:   order{set: map[uint64]struct{}{}},
		dirty: dirty{
			members: map[uint64]struct{}{},
			shards:  map[uint64]struct{}{},
			dead:    map[uint64]struct{}{},
			times:   map[int64]*kvdpb.RevisionTimes{},
			limits:  map[string]struct{}{},
			tenants: map[uint32]struct{}{},
			auth:    newDirtyAuth(),
		},
	}
}

// Apply applies one command. It never fails: if the command is rejected, the result holds the
// reason.
func (s *State) Apply(cmd *kvdpb.PlacementCommand) *kvdpb.PlacementResult {
	res := s.apply(cmd)
	s.dropUnretainedHistory()
	s.markFence()
	res.Version = s.version
	res.CompactRevision = s.compactRevision
	return res
}

func (s *State) apply(cmd *kvdpb.PlacementCommand) *kvdpb.PlacementResult {
	switch c := cmd.GetCommand().(type) {
	case *kvdpb.PlacementCommand_Init:
		return s.init(c.Init)
	case *kvdpb.PlacementCommand_Claim:
		return s.claim(c.Claim)
	case *kvdpb.PlacementCommand_Serving:
		return s.serving(c.Serving)
	case *kvdpb.PlacementCommand_Release:
		return s.release(c.Release)
	case *kvdpb.PlacementCommand_ExtendWindow:
		return s.extendWindow(c.ExtendWindow)
	case *kvdpb.PlacementCommand_ForceNewCluster:
		return s.forceNewCluster(c.ForceNewCluster)
	}
	// All other commands are proposed by the sequencer on behalf of some member, and must carry the
	// current sequencer's epoch. Otherwise a former sequencer could still commit a change, and the
	// new sequencer might send responses that ignore that change.
	if r := s.Own.CheckServing(cmd.GetEpoch()); r != ownership.None {
		return Reject(kvdpb.PlacementResult_DEPOSED, "proposed in epoch %d: %v", cmd.GetEpoch(), r)
	}
	switch c := cmd.GetCommand().(type) {
	case *kvdpb.PlacementCommand_Compact:
		return s.compact(c.Compact)
	case *kvdpb.PlacementCommand_UpdateMember:
		return s.UpdateMember(c.UpdateMember)
	case *kvdpb.PlacementCommand_BeginSplit:
		return s.BeginSplit(c.BeginSplit)
	case *kvdpb.PlacementCommand_ConfirmSeed:
		return s.ConfirmSeed(c.ConfirmSeed)
	case *kvdpb.PlacementCommand_AbortSplit:
		return s.AbortSplit(c.AbortSplit)
	case *kvdpb.PlacementCommand_Auth:
		return s.changeAuth(c.Auth)
	case *kvdpb.PlacementCommand_RaiseAlarm:
		return s.raiseAlarm(c.RaiseAlarm)
	case *kvdpb.PlacementCommand_ClearAlarm:
		return s.clearAlarm(c.ClearAlarm)
	case *kvdpb.PlacementCommand_Downgrade:
		return s.setDowngrade(c.Downgrade)
	case *kvdpb.PlacementCommand_RaiseLevel:
		return s.raiseLevel(c.RaiseLevel)
	case *kvdpb.PlacementCommand_Standby:
		return s.applyStandby(c.Standby)
	case *kvdpb.PlacementCommand_KeepHistory:
		return s.keepHistory(c.KeepHistory)
	case *kvdpb.PlacementCommand_NoteBackup:
		return s.noteBackup(c.NoteBackup)
	case *kvdpb.PlacementCommand_ChangeLimit:
		return s.changeLimit(c.ChangeLimit)
	case *kvdpb.PlacementCommand_ChangeTenants:
		return s.changeTenants(c.ChangeTenants)
	}
	if res, ok := s.ApplyElastic(cmd); ok {
		return res
	}
	return Reject(kvdpb.PlacementResult_INVALID, "unknown command")
}

// Reject returns the result of a rejected command, which changes nothing.
func Reject(r kvdpb.PlacementResult_Rejection, format string, args ...any) *kvdpb.PlacementResult {
	return &kvdpb.PlacementResult{Rejection: r, Reason: fmt.Sprintf(format, args...)}
}

func applied() *kvdpb.PlacementResult { return &kvdpb.PlacementResult{} }

// init applies the bootstrap entry, which creates the cluster. Every member may propose this entry,
// and only the first that is applied takes effect.
func (s *State) init(c *kvdpb.PlacementInit) *kvdpb.PlacementResult {
	if s.initialized {
		if c.GetClusterId() != s.clusterID {
			return Reject(kvdpb.PlacementResult_INVALID, "cluster ID mismatch: this is %016x, not %016x", s.clusterID, c.GetClusterId())
		}
		return applied()
	}
	if err := checkInit(c); err != nil {
		return Reject(kvdpb.PlacementResult_INVALID, "%v", err)
	}
	s.initialized = true
	s.clusterID, s.baseTerm = c.ClusterId, c.BaseTerm
	s.NextShard = FirstShard
	for _, m := range c.Members {
		s.setMember(m)
	}
	s.assignVotes()
	for _, d := range c.Shards {
		s.setShard(d)
		s.NextShard = max(s.NextShard, d.Shard+1)
	}
	s.WindowEnd = max(c.Revision, FirstRevision) + 1
	s.compactRevision = c.CompactRevision
	if s.Level = version.Level(c.Level); s.Level >= version.Level3 {
		s.historyFloor = c.CompactRevision
	}
	s.Elastic.replicasScale = c.ReplicasScale
	s.renewIncarnation(c.Incarnation)
	if c.Auth != nil {
		// checkInit has already validated c.Auth.
		if auth, err := authstate.FromProto(c.Auth); err == nil {
			s.Auth = auth
			s.dirty.auth.markAll(auth)
		}
	}
	s.Changed()
	s.dirty.meta = true
	return applied()
}

// checkInit rejects a bootstrap entry that would produce an invalid state.
func checkInit(c *kvdpb.PlacementInit) error {
	if c.GetClusterId() == 0 {
		return fmt.Errorf("no cluster id")
	}
	if c.Revision < 0 || c.Revision > math.MaxInt64/2 || c.CompactRevision < 0 || c.CompactRevision > max(c.Revision, FirstRevision) {
		return fmt.Errorf("begins at revision %d, compacted at %d", c.Revision, c.CompactRevision)
	}
	if _, err := authstate.FromProto(c.Auth); err != nil {
		return err
	}
	members := map[uint64]struct{}{}
	replicas := map[uint64]struct{}{}
	for _, m := range c.Members {
		if m.GetId() == 0 || m.GetReplica() == 0 {
			return fmt.Errorf("member %q has no id or no replica id", m.GetName())
		}
		members[m.Id] = struct{}{}
		replicas[m.Replica] = struct{}{}
	}
	if n := len(c.Members); n == 0 || len(members) != n || len(replicas) != n {
		return fmt.Errorf("%d members with %d ids and %d replica ids", n, len(members), len(replicas))
	}
	shards := map[uint64]*kvdpb.Descriptor{}
	for _, d := range c.Shards {
		if d.GetShard() < FirstShard || shards[d.Shard] != nil || d.Phase != kvdpb.Descriptor_LIVE || len(d.Replicas) == 0 {
			return fmt.Errorf("bad or repeated descriptor of shard %d", d.GetShard())
		}
		if d.Shard == ^uint64(0) {
			return fmt.Errorf("no shard id is left above %d", d.Shard)
		}
		for _, r := range d.Replicas {
			if _, ok := members[r.GetMember()]; !ok {
				return fmt.Errorf("shard %d has a replica on the unknown member %016x", d.Shard, r.GetMember())
			}
		}
		shards[d.Shard] = d
	}
	return checkTiling(sortedLive(shards))
}

// checkTiling checks that the live descriptors cover the whole key space without gaps or overlaps.
func checkTiling(live []*kvdpb.Descriptor) error {
	next := keyspace.Min()
	for _, d := range live {
		if !bytes.Equal(d.Start, next) {
			return fmt.Errorf("shard %d begins at %s, and %s is next", d.Shard, keyspace.Format(d.Start), keyspace.Format(next))
		}
		if bytes.Compare(d.Start, d.End) >= 0 {
			return fmt.Errorf("shard %d is empty at %s", d.Shard, keyspace.Format(d.Start))
		}
		next = d.End
	}
	if !bytes.Equal(next, keyspace.Max()) {
		return fmt.Errorf("the shards end at %s", keyspace.Format(next))
	}
	return nil
}

// sortedLive returns the live descriptors in key order.
func sortedLive(shards map[uint64]*kvdpb.Descriptor) []*kvdpb.Descriptor {
	live := make([]*kvdpb.Descriptor, 0, len(shards))
	for _, d := range shards {
		if d.Phase == kvdpb.Descriptor_LIVE {
			live = append(live, d)
		}
	}
	slices.SortFunc(live, before)
	return live
}

func (s *State) setMember(m *kvdpb.Member) {
	s.Members[m.Id] = m
	s.dirty.members[m.Id] = struct{}{}
}

func (s *State) setShard(d *kvdpb.Descriptor) {
	s.Shards[d.Shard] = d
	s.dirty.shards[d.Shard] = struct{}{}
	s.order.set[d.Shard] = struct{}{}
}

// Shard returns the descriptor of a shard; nil if there is none. It is never changed
// in place, and the caller must not change it.
func (s *State) Shard(id uint64) *kvdpb.Descriptor { return s.Shards[id] }

// Changed increments the state's version, so that the next view rebuilds its members and range map.
func (s *State) Changed() {
	s.version++
	s.dirty.meta = true
}

// Proto returns the whole state as a message, in a deterministic order. The message shares members
// and descriptors with the state.
func (s *State) Proto() *kvdpb.PlacementState {
	p := s.meta()
	for _, id := range slices.Sorted(maps.Keys(s.Members)) {
		p.Members = append(p.Members, s.Members[id])
	}
	for _, id := range slices.Sorted(maps.Keys(s.Shards)) {
		p.Shards = append(p.Shards, s.Shards[id])
	}
	p.Dead = slices.Sorted(maps.Keys(s.Dead))
	p.Auth = s.Auth.Proto()
	p.Times = s.times.blocks
	p.Limits, p.Tenants = s.limits, s.tenants
	return p
}

// meta returns the metadata record: the fields of the state that have no records of their own.
func (s *State) meta() *kvdpb.PlacementState {
	p := &kvdpb.PlacementState{
		ClusterId:       s.clusterID,
		Incarnation:     s.incarnation,
		BaseTerm:        s.baseTerm,
		Version:         s.version,
		NextShard:       s.NextShard,
		WindowEnd:       s.WindowEnd,
		CompactRevision: s.compactRevision,
		Ownership:       s.Own.Proto(),
		Released:        s.released,
		Initialized:     s.initialized,
		Level:           uint32(s.Level),
		Alarms:          s.Alarms,
		Downgrade:       s.downgrade,
		Standby:         s.standby,
		Origin:          s.origin,
		Rollback:        s.rollback,
		HistoryFloor:    s.historyFloor,
		Backup:          s.backup,
		LastTenant:      s.lastTenant,
		UsedTenantPorts: s.usedPorts,
	}
	p.LastRecovery = s.lastRecovery
	s.elasticMeta(p)
	return p
}

// StateFromProto builds a state from p and takes ownership of p. It returns an error if p violates
// an invariant or contains data that only a newer build understands.
func StateFromProto(p *kvdpb.PlacementState) (*State, error) {
	if err := protoutil.CheckKnownFields(p); err != nil {
		return nil, err
	}
	if p.GetLevel() > uint32(version.Newest) {
		return nil, &protoutil.UnknownFieldError{What: "the placement group's state"}
	}
	s := NewState()
	s.setMeta(p)
	var err error
	if s.Auth, err = authstate.FromProto(p.GetAuth()); err != nil {
		return nil, fmt.Errorf("placement state: %w", err)
	}
	s.Auth = s.withStandby(s.Auth)
	s.markFence()
	for _, m := range p.GetMembers() {
		s.Members[m.GetId()] = m
	}
	for _, d := range p.GetShards() {
		s.Shards[d.GetShard()] = d
	}
	for _, id := range p.GetDead() {
		s.Dead[id] = struct{}{}
	}
	if err := s.Check(); err != nil {
		return nil, fmt.Errorf("placement state: %w", err)
	}
	return s, nil
}

func (s *State) setMeta(p *kvdpb.PlacementState) {
	s.clusterID, s.incarnation, s.baseTerm = p.GetClusterId(), p.GetIncarnation(), p.GetBaseTerm()
	s.version = p.GetVersion()
	s.NextShard = p.GetNextShard()
	s.WindowEnd = p.GetWindowEnd()
	s.compactRevision = p.GetCompactRevision()
	s.Own = ownership.FromProto(p.GetOwnership())
	s.released = p.GetReleased()
	s.initialized = p.GetInitialized()
	s.Level = version.Level(p.GetLevel())
	s.Alarms = p.GetAlarms()
	s.downgrade = p.GetDowngrade()
	s.standby, s.origin, s.rollback = p.GetStandby(), p.GetOrigin(), p.GetRollback()
	s.historyFloor, s.times, s.backup = p.GetHistoryFloor(), Times{p.GetTimes()}, p.GetBackup()
	s.lastRecovery = p.GetLastRecovery()
	s.limits, s.tenants, s.lastTenant = p.GetLimits(), p.GetTenants(), p.GetLastTenant()
	s.usedPorts = p.GetUsedTenantPorts()
	s.setElasticMeta(p)
}

// Check verifies every invariant of the state.
func (s *State) Check() error {
	if !s.initialized {
		if len(s.Members)+len(s.Shards)+len(s.Dead) > 0 || s.version != 0 {
			return fmt.Errorf("members or shards before the first entry")
		}
		return nil
	}
	if s.clusterID == 0 || len(s.Members) == 0 {
		return fmt.Errorf("no cluster id or no members")
	}
	if s.WindowEnd <= FirstRevision || s.compactRevision < 0 || s.compactRevision >= s.WindowEnd {
		return fmt.Errorf("window end %d with compaction revision %d", s.WindowEnd, s.compactRevision)
	}
	if s.historyFloor < 0 || s.historyFloor > s.compactRevision {
		return fmt.Errorf("history from revision %d on, compacted at %d", s.historyFloor, s.compactRevision)
	}
	if len(s.Alarms) > maxAlarms || !slices.IsSortedFunc(s.Alarms, compareAlarms) {
		return fmt.Errorf("%d alarms, or out of order", len(s.Alarms))
	}
	for _, a := range s.Alarms {
		if !slices.IsSorted(a.Shards) {
			return fmt.Errorf("shards %v of an alarm are out of order", a.Shards)
		}
	}
	for id, d := range s.Shards {
		if id != d.Shard || id < FirstShard || id >= s.NextShard {
			return fmt.Errorf("descriptor of shard %d kept as %d, next is %d", d.Shard, id, s.NextShard)
		}
		if _, ok := s.Dead[id]; ok {
			return fmt.Errorf("shard %d is dead and alive", id)
		}
		if err := errors.Join(s.checkSeeding(d), s.checkMerge(d)); err != nil {
			return err
		}
	}
	if err := errors.Join(s.CheckOrder(), s.checkLimits(), s.checkTenants()); err != nil {
		return err
	}
	return checkTiling(s.inOrder())
}

// checkCheap verifies the invariants that an entry can break and that are cheap to check. It checks
// that the shards cover the key space only if descriptors have changed.
func (s *State) checkCheap() error {
	if !s.initialized {
		return nil
	}
	if s.WindowEnd <= FirstRevision || s.compactRevision >= s.WindowEnd {
		return fmt.Errorf("window end %d with compaction revision %d", s.WindowEnd, s.compactRevision)
	}
	for id := range s.dirty.shards {
		d := s.Shards[id]
		if d == nil {
			continue
		}
		if err := errors.Join(s.checkSeeding(d), s.checkMerge(d)); err != nil {
			return err
		}
	}
	if len(s.dirty.shards) > 0 {
		return checkTiling(s.inOrder())
	}
	return nil
}

func (s *State) checkSeeding(d *kvdpb.Descriptor) error {
	if d.Phase == kvdpb.Descriptor_LIVE {
		return nil
	}
	p := s.Shards[d.Parent]
	if p == nil || p.Phase != kvdpb.Descriptor_LIVE || d.Generation != p.Generation+1 ||
		!bytes.Equal(d.End, p.End) || bytes.Compare(p.Start, d.Start) >= 0 || bytes.Compare(d.Start, d.End) >= 0 {
		return fmt.Errorf("seeding shard %d does not fit its parent %d", d.Shard, d.Parent)
	}
	return nil
}
