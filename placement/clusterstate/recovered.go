package clusterstate

import (
	"errors"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// skippedVersions is added to the range map's version if the state may have lost changes. Clients
// cache the map by its version, and merges are numbered by it.
const skippedVersions = 1_000_000_000

// Recovery describes how a cluster continues after a loss of quorum.
type Recovery struct {
	// Shards replaces the range map. NextShard and NextReplica are above all IDs in any log.
	Shards                 []*kvdpb.Descriptor
	NextShard, NextReplica uint64
	// Lost lists the members to remove. Needed lists those that become ordinary members even if
	// they are learners or departing. Leader gets a vote if it is needed, or if no voter is left.
	Lost, Needed []uint64
	Leader       uint64
	// Tenants replaces the tenants' records, of which those in Drop are then deleted.
	Tenants, Drop []*kvdpb.Tenant
	// Lossy means that acknowledged changes may be lost, and StateIntact that none of them is a
	// change of this state.
	Lossy, StateIntact bool
	// Highest and Compacted are the highest revision and compaction revision in any shard.
	Highest, Compacted int64
	// Bump returns by how much to raise the last reserved revision. Unless it is nil, the store is
	// compacted at the result, so that watches which resume fail.
	Bump func(reserved int64) int64
	// Incarnation, unless 0, is the cluster's new incarnation ID.
	Incarnation uint64
	Now         time.Time
}

// Apply returns the state that replaces old outside of Raft. If the cluster skips revisions, it
// continues after the returned revision, which no client has seen. Apply fails if the new state
// violates an invariant.
func (r *Recovery) Apply(old *kvdpb.PlacementState) (_ *kvdpb.PlacementState, revision int64, _ error) {
	p := proto.CloneOf(old)
	p.Tenants = r.Tenants
	r.replaceShards(p)
	r.removeLost(p)
	if !r.StateIntact {
		p.Version += skippedVersions
	}
	s, err := StateFromProto(p)
	if err != nil {
		return nil, 0, err
	}
	if len(r.Drop) > 0 {
		if res := s.changeTenants(&kvdpb.ChangeTenants{Drop: r.Drop}); res.Rejection != kvdpb.PlacementResult_NONE {
			return nil, 0, errors.New(res.Reason)
		}
	}
	if r.Lossy {
		s.forgetBackup()
	}
	switch {
	case s.standby == nil && (r.Lossy || r.Bump != nil):
		revision = r.skipRevisions(s)
	case r.Lossy: // a standby's revisions are those of its source
		s.standby.Incomplete, s.released = true, nil
	}
	s.renewIncarnation(r.Incarnation)
	s.Elastic.NextReplica = s.replicaID()
	s.assignVotes()
	s.Changed()
	return s.Proto(), revision, s.Check()
}

func (r *Recovery) replaceShards(p *kvdpb.PlacementState) {
	replaced := func(id uint64) bool {
		return !slices.ContainsFunc(r.Shards, func(d *kvdpb.Descriptor) bool { return d.Shard == id })
	}
	for _, d := range p.Shards {
		if replaced(d.Shard) {
			p.Dead = append(p.Dead, d.Shard)
		}
	}
	p.Shards, p.NextShard = r.Shards, max(p.NextShard, r.NextShard)
	var alarms []*kvdpb.Alarm
	for _, a := range p.Alarms {
		general := len(a.Shards) == 0
		a.Shards = slices.DeleteFunc(a.Shards, replaced)
		if (general || len(a.Shards) > 0) && !slices.Contains(r.Lost, a.Member) {
			alarms = append(alarms, a)
		}
	}
	p.Alarms = alarms
}

func (r *Recovery) removeLost(p *kvdpb.PlacementState) {
	needed := r.Needed
	if !slices.ContainsFunc(p.Members, func(m *kvdpb.Member) bool { return !slices.Contains(r.Lost, m.Id) && m.Votes && !m.Learner }) {
		needed = append(slices.Clone(needed), r.Leader)
	}
	all, staying := slices.Concat(p.Members, p.Departing), len(p.Members)
	p.Members, p.Departing, p.Removed = nil, nil, append(p.Removed, r.Lost...)
	for i, m := range all {
		p.NextReplica = max(p.NextReplica, r.NextReplica, m.Replica+1)
		switch {
		case slices.Contains(r.Lost, m.Id):
		case slices.Contains(needed, m.Id):
			m.Learner, m.Promoting, m.Unlisted, m.AwaitsSpace, m.Votes = false, false, false, false, m.Votes || m.Id == r.Leader
			p.Members = append(p.Members, m)
		case i < staying:
			p.Members = append(p.Members, m)
		default:
			p.Departing = append(p.Departing, m)
		}
	}
}

// skipRevisions continues the cluster above every revision that a client may have seen.
func (r *Recovery) skipRevisions(s *State) int64 {
	revision := s.WindowEnd
	if r.Lossy {
		revision = s.windowAfterLoss(max(r.Highest, r.Compacted))
	}
	s.compactRevision = max(s.compactRevision, r.Compacted)
	if s.Level >= version.Level3 {
		s.raiseFloor(r.Compacted)
	}
	if r.Bump != nil {
		revision += r.Bump(revision)
		s.compactRevision = revision
	}
	if s.Level >= version.Level11 {
		s.lastRecovery = &kvdpb.PlacementState_LastRecovery{Revision: revision, UnixMillis: r.Now.UnixMilli()}
	}
	s.WindowEnd, s.released = revision+1, nil
	return revision
}

// TimesOf returns the revision timestamps of a state.
func TimesOf(p *kvdpb.PlacementState) Times { return Times{p.GetTimes()} }
