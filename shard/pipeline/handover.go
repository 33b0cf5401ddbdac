package pipeline

import (
	"slices"
	"time"

	"github.com/kvd-io/kvd/shard/command"
)

// Flight holds the writes of one raft command whose outcome was still unknown when the ownership
// ended.
type Flight struct {
	Writes []*Write
	cmd    []byte
}

// Take permanently removes all batches in flight and returns their writes. Transaction steps in
// flight fail with err, and their senders retry. An Absorb in flight is not reported, so the caller
// of [Pipeline.Absorb] must check its outcome itself.
func (p *Pipeline) Take(err error) (flights []Flight) {
	p.mu.Lock()
	p.mu.handed = true
	batches := p.mu.inflight
	p.mu.inflight = nil
	for _, b := range batches {
		p.settleLocked(b)
	}
	p.mu.Unlock()
	for _, b := range batches {
		failSteps(b.steps, err)
		if len(b.writes) > 0 {
			flights = append(flights, Flight{b.writes, b.cmd})
		}
	}
	return flights
}

// Conclude ends the writes in flight of a stopped pipeline without waiting for the local store. The
// caller knows that another member has claimed the next epoch at the given raft index, and that
// exactly the batches below nextSeq have applied. Their writes succeed, and the others fail.
//
// A batch with transaction steps stays in flight, because its outcome needs the applied state. The
// response to a write was computed before the write was proposed. Sender.Applied is left out,
// because the ownership's latches and caches are no longer used.
func (p *Pipeline) Conclude(nextSeq, index uint64) {
	var concluded []batch // copies, because a proposal may still update the originals
	p.mu.Lock()
	p.mu.stopped, p.mu.handed = true, true // Stop may still be running on another goroutine
	p.mu.inflight = slices.DeleteFunc(p.mu.inflight, func(b *batch) bool {
		if len(b.writes) == 0 {
			return false
		}
		p.settleLocked(b)
		concluded = append(concluded, *b)
		return true
	})
	p.mu.Unlock()
	now := time.Now()
	for _, b := range concluded {
		for _, w := range b.writes {
			if b.seq >= nextSeq {
				w.Sender.Abandon(p.env.NotOwner())
				continue
			}
			p.Discharge(w.Size)
			w.Sender.Respond(Outcome{Index: index, Proposed: b.proposed, Applying: now, Responded: now})
		}
	}
}

// Relaunch puts writes of the previous epoch in flight again, with this epoch's sequence numbers.
// The writes must already hold their latches in this epoch.
func (p *Pipeline) Relaunch(f Flight) error {
	// Reuse the raft command that was already proposed, instead of building a new one from the
	// writes. The new command then has the same transactions and revisions, and differs only in its
	// epoch and sequence number.
	var c command.Batch
	if err := c.Decode(f.cmd); err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, w := range f.Writes {
		p.mu.admitted++
		p.mu.admittedBytes += w.Size
	}
	c.Epoch, c.Seq = p.env.Epoch, p.mu.nextSeq
	p.mu.ticket++
	p.mu.nextSeq++
	p.mu.inflight = append(p.mu.inflight, &batch{ticket: p.mu.ticket, seq: c.Seq, writes: f.Writes, cmd: c.Encode(), history: c.History})
	return nil
}
