package multiraft

import (
	"errors"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/kvd-io/kvd/multiraft/inside"
)

// How much may wait for the next step of a replica. Those of the first cluster have room for that
// from their start. The others get it as they need it, and give it back when they rest.
const (
	mostMessages  = 256
	mostProposals = 512
	mostReads     = 1024
)

func lengthenQueues(in *inside.Replica) {
	in.Messages.Reserve(mostMessages, mostMessages)
	in.Proposals.Reserve(mostProposals, mostProposals)
	in.Reads.Reserve(mostReads, mostReads)
}

func (r *replica) shortenQueues() {
	in := r.inside.Load()
	in.Messages.Shorten()
	in.Proposals.Shorten()
	in.Reads.Shorten()
}

// makeRoom lengthens the queues that messages are about to be put into. It leaves room for ticks,
// and for what other members send at the same moment.
func (h *Host) makeRoom(all []raftpb.Message) {
	var coming map[uint64]uint64
	for i := range all {
		if shard := all[i].ShardID; clusterOf(shard) != 0 {
			if coming == nil {
				coming = make(map[uint64]uint64, len(all))
			}
			coming[shard]++
		}
	}
	for shard, n := range coming {
		if r := h.replica(shard); r != nil {
			if in := r.inside.Load(); in != nil {
				in.Messages.Reserve(2*n+inside.ShortQueue/4, mostMessages)
			}
		}
	}
}

// withRoom makes a request, and again with a longer queue while that may be what it fails for.
func (r *replica) withRoom(lengthen func(*inside.Replica) bool, request func() (*dragonboat.RequestState, error)) (*dragonboat.RequestState, error) {
	rs, err := request()
	for in, longer := r.inside.Load(), true; in != nil && longer && errors.Is(err, dragonboat.ErrSystemBusy); {
		longer = lengthen(in) // if not, somebody else may just have done it
		rs, err = request()
	}
	return rs, err
}

func moreProposals(in *inside.Replica) bool { return in.Proposals.Double(mostProposals) }

func moreReads(in *inside.Replica) bool { return in.Reads.Double(mostReads) }
