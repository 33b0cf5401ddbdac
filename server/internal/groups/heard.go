package groups

import (
	"time"

	"github.com/kvd-io/kvd/placement"
)

var _ placement.RaftListener = placementGroup{}

// HeardFrom returns when the last Raft message from a member's host arrived, or zero if that is
// unknown. A new sequencer uses it to estimate when its predecessor stopped.
func (p placementGroup) HeardFrom(member uint64) time.Time {
	host, err := p.all.HostOf(member)
	if err != nil {
		return time.Time{}
	}
	return p.all.Raft.HeardFrom(host)
}
