package clusterstate

import (
	"slices"

	"github.com/kvd-io/kvd/internal/known"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// Level is the cluster's level (package version): what may be used among its members.
func (v *View) Level() version.Level { return v.level }

// raiseLevel sets the cluster's level, if the members are still exactly those that confirmed it.
func (s *State) raiseLevel(c *kvdpb.RaiseLevel) *kvdpb.PlacementResult {
	level := version.Level(c.GetLevel())
	switch {
	case !s.initialized:
		return Reject(kvdpb.PlacementResult_INVALID, "a level before the first entry")
	case level <= s.Level:
		return applied() // asked for again
	case !slices.Equal(c.Members, s.Everybody()):
		return Reject(kvdpb.PlacementResult_STALE, "the members have changed since they were asked")
	}
	if s.Level < version.Level3 {
		s.historyFloor = s.compactRevision // replicas have been told that
	}
	s.Level = level
	s.Changed()
	return applied()
}

// Understood rejects a command that this build cannot apply exactly as its author would.
func Understood(c *kvdpb.PlacementCommand) error {
	if max(c.GetRaiseLevel().GetLevel(), c.GetInit().GetLevel()) > uint32(version.Newest) {
		return &known.Error{What: "the rise of the cluster's level"}
	}
	if c.GetCommand() == nil && len(c.ProtoReflect().GetUnknown()) > 0 {
		return &known.Error{What: "a command of the placement group"}
	}
	return known.Check(c)
}
