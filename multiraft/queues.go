package multiraft

import (
	"errors"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/kvd-io/kvd/multiraft/inside"
)

// The limits of the queues that wait for a replica's next step. The queues grow on demand, and a
// tenant's queues shrink again when the replica is quiescent.
const (
	maxMessages  = 256
	maxProposals = 512
	maxReads     = 1024
)

func (r *replica) shrinkQueues() {
	in := r.inside.Load()
	in.Messages.Shorten()
	in.Proposals.Shorten()
	in.Reads.Shorten()
}

// withQueueSpace calls deliver while the queues are long enough for its messages, for those that
// other goroutines are delivering, and for a few ticks.
func (h *Host) withQueueSpace(batch raftpb.MessageBatch, deliver func(raftpb.MessageBatch)) {
	receivers := make([]*replica, 0, 128) // on the stack, for all but the largest batches
	defer func() {
		for _, r := range receivers {
			r.arriving.Add(-1)
		}
	}()
	for i := range batch.Requests {
		if r := h.replica(batch.Requests[i].ShardID); r != nil {
			if in := r.inside.Load(); in != nil {
				receivers = append(receivers, r)
				in.Messages.Reserve(uint64(r.arriving.Add(1))+inside.ShortQueue/4, maxMessages)
			}
		}
	}
	deliver(batch)
}

// submit makes a request. While the request fails on a full queue, it grows the queue and retries.
func submit[T any](r *replica, grow func(*inside.Replica) bool, request func() (T, error)) (T, error) {
	rs, err := request()
	for in, longer := r.inside.Load(), true; in != nil && longer && errors.Is(err, dragonboat.ErrSystemBusy); {
		longer = grow(in) // even if it is false, another goroutine may just have grown the queue
		rs, err = request()
	}
	return rs, err
}

func growProposals(in *inside.Replica) bool { return in.Proposals.Double(maxProposals) }

func growReads(in *inside.Replica) bool { return in.Reads.Double(maxReads) }
