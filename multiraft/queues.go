package multiraft

import (
	"errors"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/kvd-io/kvd/multiraft/inside"
)

// The limits of the queues that wait for a replica's next step. The host cluster's replicas start
// with these lengths. A tenant's queues grow on demand, and shrink when the replica is quiescent.
const (
	maxMessages  = 256
	maxProposals = 512
	maxReads     = 1024
)

func reserveQueues(in *inside.Replica) {
	in.Messages.Reserve(maxMessages, maxMessages)
	in.Proposals.Reserve(maxProposals, maxProposals)
	in.Reads.Reserve(maxReads, maxReads)
}

func (r *replica) shrinkQueues() {
	in := r.inside.Load()
	in.Messages.Shorten()
	in.Proposals.Shorten()
	in.Reads.Shorten()
}

// growMessageQueues makes the queues long enough for messages that are about to be delivered, plus
// ticks and concurrent messages from other members.
func (h *Host) growMessageQueues(all []raftpb.Message) {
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
				in.Messages.Reserve(2*n+inside.ShortQueue/4, maxMessages)
			}
		}
	}
}

// submit makes a request. While the request fails on a full queue, it grows the queue and retries.
func (r *replica) submit(
	grow func(*inside.Replica) bool, request func() (*dragonboat.RequestState, error),
) (*dragonboat.RequestState, error) {
	rs, err := request()
	for in, longer := r.inside.Load(), true; in != nil && longer && errors.Is(err, dragonboat.ErrSystemBusy); {
		longer = grow(in) // even if it is false, another goroutine may just have grown the queue
		rs, err = request()
	}
	return rs, err
}

func growProposals(in *inside.Replica) bool { return in.Proposals.Double(maxProposals) }

func growReads(in *inside.Replica) bool { return in.Reads.Double(maxReads) }
