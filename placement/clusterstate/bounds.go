package clusterstate

import (
	"errors"
	"fmt"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// A raft entry must have the same effect on every build in a cluster. So there are two separate
// kinds of limits on commands:
//
//   - Limits that [State.Apply] uses determine the effect of log entries. They are defined here and
//     never change. A new value needs a new constant and a new compatibility level, and Apply
//     selects the constant by the state's level.
//   - Limits that protect operators from mistakes may change with the build. The proposer checks
//     them ([CheckProposal]), and Apply ignores them.
const (
	// MaxVoters limits the voters of the placement group. Further members have non-voting replicas.
	MaxVoters = 5
	// maxAlarms limits the number of active alarms, because a client can raise one for any member
	// ID.
	maxAlarms = 1024
	// --force-new-cluster skips revisions that the lost sequencer may have assigned. It bases the
	// gap on the number of reserved but unused revisions. forcedWindow is the minimum that it
	// assumes for that number.
	forcedWindow = 256
	// pointsInBlock is the number of revision timestamps in one storage record, not counting the
	// record's first timestamp. maxTimeBlocks limits the number of such records.
	pointsInBlock = 255
	maxTimeBlocks = 2048
	// clockSmoothingMillis hides small backward steps of the clock in revision timestamps. If a new
	// timestamp is earlier than the previous timestamp by less than this, the previous time is
	// recorded again.
	clockSmoothingMillis = 2000
)

// raisable reports whether alarms of a type can be raised.
func raisable(t kvdpb.Alarm_Type) bool {
	return t == kvdpb.Alarm_NO_SPACE || t == kvdpb.Alarm_CORRUPT
}

// checkSettings validates settings when their command is applied. At compatibility level 0 it must
// behave like kvd's first release, which checked the value ranges at this point. From level 1 on,
// it accepts any values that were proposed.
func (s *State) checkSettings(c *kvdpb.ClusterSettings) error {
	if c == nil {
		return errors.New("no settings")
	}
	if s.Level >= version.Level1 {
		return nil
	}
	for _, b := range []struct {
		name      string
		value     *uint32
		low, high uint32
	}{
		{"replicas", c.Replicas, 1, 7},
		{"repair-after-seconds", c.RepairAfterSeconds, 5, 604800},
		{"spread-owners-cpu", c.SpreadOwnersCpu, 10, 100},
		{"merge-after-seconds", c.MergeAfterSeconds, 5, 604800},
		{"max-changes", c.MaxChanges, 1, 64},
		{"max-splits-per-minute", c.MaxSplitsPerMinute, 1, 600},
		{"max-merges-per-minute", c.MaxMergesPerMinute, 1, 600},
		{"max-transfers-per-minute", c.MaxTransfersPerMinute, 1, 600},
	} {
		if b.value != nil && (*b.value < b.low || *b.value > b.high) {
			return outOfLevel0(b.name, b.value, b.low, b.high)
		}
	}
	for _, b := range []struct {
		name      string
		value     *uint64
		low, high uint64
	}{
		{"split-bytes", c.SplitBytes, 1 << 20, 1 << 50},
		{"split-writes", c.SplitWrites, 100, 1 << 30},
		{"merge-bytes", c.MergeBytes, 1 << 20, 64 << 20},
	} {
		if b.value != nil && (*b.value < b.low || *b.value > b.high) {
			return outOfLevel0(b.name, b.value, b.low, b.high)
		}
	}
	return nil
}

func outOfLevel0[N uint32 | uint64](name string, value *N, low, high N) error {
	return fmt.Errorf("%s: %d is not between %d and %d, as a cluster at level 0 has it", name, *value, low, high)
}

// CheckProposal checks a command against this build's limits before the command is proposed to
// raft. A value that the command leaves unchanged is accepted even if it is outside the limits.
func CheckProposal(v *View, cmd *kvdpb.PlacementCommand) error {
	switch c := cmd.GetCommand().(type) {
	case *kvdpb.PlacementCommand_SetClusterSettings:
		return proposedSettings(v, c.SetClusterSettings.GetSettings())
	case *kvdpb.PlacementCommand_ChangeLimit:
		return proposedLimit(v, c.ChangeLimit)
	}
	return nil
}

func proposedSettings(v *View, next *kvdpb.ClusterSettings) error {
	if next == nil {
		return errors.New("no settings")
	}
	var errs []error
	for _, s := range settings {
		was, _ := s.value(v.Settings)
		now, _ := s.value(next)
		if now != was {
			errs = append(errs, s.check(next))
		}
	}
	return errors.Join(errs...)
}
