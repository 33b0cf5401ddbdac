package pipeline

import "github.com/kvd-io/kvd/shard/command"

// Flight are writes that were in flight as one command when their tenure ended.
type Flight struct {
	Writes []*Write
	cmd    []byte
}

// Take removes everything in flight, for good, and returns the writes. Steps end in err: whoever
// sent them asks again, and whoever wanted an Absorb finds out what became of it.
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

// Relaunch puts writes of the last epoch in flight, under this epoch's numbers. They hold its
// latches.
func (p *Pipeline) Relaunch(f Flight) error {
	// The effects come from the command, not from the requests: a client that
	// was told "ambiguous" may have taken its request back.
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
	p.mu.inflight = append(p.mu.inflight, &batch{ticket: p.mu.ticket, seq: c.Seq, writes: f.Writes, cmd: c.Encode()})
	return nil
}
