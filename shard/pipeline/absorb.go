package pipeline

import (
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// absorption is a queued or in-flight Absorb command, which completes a merge.
type absorption struct {
	attempt  uint64
	launched bool
}

// Absorb queues the Absorb command, which completes a merge. It returns false if the pipeline has
// stopped.
func (p *Pipeline) Absorb(attempt uint64) bool {
	p.mu.Lock()
	if p.mu.stopped {
		p.mu.Unlock()
		return false
	}
	if p.mu.absorb == nil {
		p.mu.absorb = &absorption{attempt: attempt}
	}
	p.mu.Unlock()
	p.Kick()
	return true
}

// absorbsLocked reports whether a queued Absorb may be proposed now.
func (p *Pipeline) absorbsLocked() bool {
	return p.mu.absorb != nil && !p.mu.absorb.launched && len(p.mu.held) == 0
}

// launchAbsorb adds the queued Absorb command, which completes a merge, to the batches in flight.
// The command gets the epoch's next sequence number. launchAbsorb returns nil if no such command is
// queued, or if a cross-shard transaction is still undecided.
//
// Once the command is in flight, no queued write gets a revision in this epoch. The epoch ends when
// the command applies.
func (p *Pipeline) launchAbsorb() *batch {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.stopped || !p.absorbsLocked() {
		return nil
	}
	cmd, err := proto.Marshal(&kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Absorb{
		Absorb: &kvdpb.ShardAbsorb{Epoch: p.env.Epoch, Seq: p.mu.nextSeq, Attempt: p.mu.absorb.attempt}}})
	if err != nil {
		// This cannot happen, because marshalling a message without required fields never fails.
		p.env.Log.DPanic("a merge cannot be encoded")
		return nil
	}
	p.mu.absorb.launched = true
	p.mu.ticket++
	b := &batch{ticket: p.mu.ticket, seq: p.mu.nextSeq, cmd: cmd}
	p.mu.held = append(p.mu.held, p.mu.ticket)
	p.mu.nextSeq++
	p.mu.inflight = append(p.mu.inflight, b)
	if invariants.Enabled {
		p.checkLaunchLocked()
	}
	return b
}
