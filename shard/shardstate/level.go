package shardstate

import (
	"github.com/kvd-io/kvd/internal/base/protocheck"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

func (s *State) raise(level uint32) { s.level = max(s.level, version.Level(level)) }

// Understood returns an error if this build cannot apply a command exactly as the proposer's build
// would.
func Understood(c *kvdpb.ShardCommand) error {
	if c.GetCommand() == nil {
		return &protocheck.Error{What: "a command of the shard"}
	}
	if max(c.GetClaim().GetLevel(), c.GetRaise().GetLevel()) > uint32(version.Newest) {
		return &protocheck.Error{What: "the shard's log"}
	}
	return protocheck.Check(c)
}

func understoodState(s *kvdpb.ShardState) error {
	if s.GetLevel() > uint32(version.Newest) {
		return &protocheck.Error{What: "the shard's state"}
	}
	return protocheck.Check(s)
}
