package multiraft

import (
	"errors"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/kvd-io/kvd/multiraft/inside"
)

// The maximum lengths of a replica's queues of messages, proposals and reads that wait for
// Dragonboat's step worker. The queues grow on demand, and a tenant's queues shrink again when the
// replica is quiescent.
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

// withQueueSpace grows the message queues of the receiving replicas, and then calls deliver. Each
// queue gets space for the messages of this batch, for the messages that other goroutines are
// delivering, and for a few ticks.
func (h *Host) withQueueSpace(batch raftpb.MessageBatch, deliver func(raftpb.MessageBatch)) {
	receivers := make([]*replica, 0, 128) // the slice stays on the stack for all but the largest batches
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

// submit adds a proposal or a read to one of the replica's queues, by calling the request function.
// If that fails because the queue is full, submit enlarges the queue with the grow function and
// retries. It gives up once the queue has reached its maximum length.
func submit[T any](r *replica, grow func(*inside.Replica) bool, request func() (T, error)) (T, error) {
	rs, err := request()
	for in, longer := r.inside.Load(), true; in != nil && longer && errors.Is(err, dragonboat.ErrSystemBusy); {
		longer = grow(in) // retry even if grow returns false: another goroutine may just have grown the queue
		rs, err = request()
	}
	return rs, err
}

func growProposals(in *inside.Replica) bool { return in.Proposals.Double(maxProposals) }

func growReads(in *inside.Replica) bool { return in.Reads.Double(maxReads) }
