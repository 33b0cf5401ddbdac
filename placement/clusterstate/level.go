package clusterstate

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/protoutil"
	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// Level returns the cluster compatibility level, which determines the formats and features that
// members may use (see package version).
func (v *View) Level() version.Level { return v.level }

// raiseLevel sets the cluster compatibility level, provided that the current members are exactly
// the members that confirmed support for that level.
func (s *State) raiseLevel(c *kvdpb.RaiseLevel) *kvdpb.PlacementResult {
	level := version.Level(c.GetLevel())
	switch {
	case !s.initialized:
		return Reject(kvdpb.PlacementResult_INVALID, "a level before the first entry")
	case level <= s.Level:
		return applied() // the level is already reached, so this command is a duplicate
	case !slices.Equal(c.Members, s.Everybody()):
		return Reject(kvdpb.PlacementResult_STALE, "the members have changed since they were asked")
	}
	if s.Level < version.Level3 {
		s.historyFloor = s.compactRevision // below level 3, replicas keep no compacted history
	}
	if s.Level < version.Level8 && level >= version.Level8 {
		s.Elastic.replicasScale = replication.HasScalingMark(s.Shards[FirstShard])
		s.keepBackupFormat()
	}
	s.Level = level
	if s.incarnation == 0 {
		s.renewIncarnation(c.Incarnation)
	}
	s.Changed()
	return applied()
}

// keepBackupFormat keeps a backup that was started below level 8 readable by its operator's tools.
func (s *State) keepBackupFormat() {
	if old := s.Elastic.Settings; old.GetBackupTarget() != "" && old.GetBackupFormat() == "" {
		s.Elastic.Settings = proto.CloneOf(old)
		s.Elastic.Settings.BackupFormat = new("prefer-etcd")
		s.Elastic.settingsVersion++
	}
}

// Understood returns an error if a command comes from a newer build and this build cannot apply it
// with the same result.
func Understood(c *kvdpb.PlacementCommand) error {
	if max(c.GetRaiseLevel().GetLevel(), c.GetInit().GetLevel()) > uint32(version.Newest) {
		return &protoutil.UnknownFieldError{What: "the rise of the cluster's level"}
	}
	if c.GetCommand() == nil && len(c.ProtoReflect().GetUnknown()) > 0 {
		return &protoutil.UnknownFieldError{What: "a command of the placement group"}
	}
	return protoutil.CheckKnownFields(c)
}

// etcd's cluster ID is a hash of the bootstrap flags. A cluster therefore shares it with its
// copies, and with every cluster that was bootstrapped or restored with the same flags. The
// incarnation ID tells these clusters apart. It is a random number that the proposer of one of
// three commands chooses:
//
//   - RaiseLevel, when a new, restored or upgraded cluster reaches level 7;
//   - Init, for a tenant that starts at that level (a cluster converted from etcd brings its ID);
//   - ForceNewCluster in the logs of older releases, which replaces an ID, as a [Recovery] can.
//
// Snapshot files do not contain the ID. A copy of a data directory keeps it until the copy is
// started with --force-new-cluster.

func (s *State) renewIncarnation(id uint64) {
	if s.Level >= version.Level7 && id != 0 {
		s.incarnation, s.dirty.meta = id, true
	}
}
