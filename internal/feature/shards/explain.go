package shards

import (
	"fmt"
	"strings"

	"github.com/kvd-io/kvd/internal/store/replication"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// phaseBlocked replaces the phase of an owner whose writes wait for another shard.
const phaseBlocked = "blocked"

// phaseDescriptions explain what each phase means for clients.
var phaseDescriptions = map[shard.Phase]string{
	shard.PhaseClaiming:  "a replica is taking over ownership; requests wait",
	shard.PhaseWaiting:   "the new owner is waiting for the previous owner's read lease to expire; requests wait",
	shard.PhaseSplitting: "part of the shard is being split off; requests for that part wait briefly",
	shard.PhaseMerging:   "the shard is being merged into its left neighbor; requests wait briefly",
	shard.PhaseFollowing: "no owner responds; the replicas are electing one, and requests wait",
	shard.PhaseUnfed:     "a replica is missing data and is about to be replaced; no owner responds",
	shard.PhaseBroken:    "the only replica that responds has lost data",
	phaseBlocked:         "writes wait for another shard to report the outcome of a cross-shard transaction",
	"unknown":            "no member with a replica responds",
}

// explain describes the state of a shard. It returns "" if the shard is served and all of its
// replicas are up.
func (s *server) explain(shown *kvdpb.ShardInfo) string {
	var down []string
	voters, up := 0, 0
	for _, r := range shown.Replicas {
		if r.Down {
			down = append(down, s.nameOrID(r.MemberId))
		}
		if !r.NonVoting {
			voters++
			if !r.Down {
				up++
			}
		}
	}
	words := phaseDescriptions[shard.Phase(shown.Phase)]
	if len(down) == 0 {
		return words
	}
	are := strings.Join(down, ", ") + " is down"
	if len(down) > 1 {
		are = strings.Join(down, ", ") + " are down"
	}
	switch {
	case !replication.IsQuorum(up, voters):
		return fmt.Sprintf("no majority, because %s: the shard cannot be read or written", are)
	case words == "":
		return fmt.Sprintf("%s; the other replicas serve the shard", are)
	}
	return fmt.Sprintf("%s; %s", are, words)
}
