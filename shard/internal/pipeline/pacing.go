package pipeline

import "time"

// Pacing
//
// With one batch in flight, a write waits for the previous commit and then for its own. That is
// efficient while a commit mostly costs CPU time. Where it mostly waits for the network or a disk,
// batches leave at even intervals instead, whether or not they are full.
//
// Pacing changes only when a batch leaves. Each batch carries its position in the epoch, so batches
// apply in order or not at all.

const (
	// minPacedCommit is the commit latency from which batches are paced.
	minPacedCommit = 2 * time.Millisecond
	// batchesPerCommit is how many batches leave in the time of one commit, at most. maxPacedDepth
	// limits the batches in flight when commits slow down.
	batchesPerCommit = 8
	maxPacedDepth    = 2 * batchesPerCommit
	// minEntryInterval limits the CPU cost: all pipelines of a member together pace at most one
	// entry in this time.
	minEntryInterval = 500 * time.Microsecond

	// The commit latency is the shortest of latencySamples commits. Only a batch of at most
	// sampleWrites writes and sampleBytes is a sample, because larger ones also measure the CPU.
	latencySamples = 4
	sampleWrites   = 16
	sampleBytes    = 64 << 10
)

// pacer is a pipeline's state for pacing. Pipeline.mu guards it.
type pacer struct {
	// latency is the commit latency, or 0 while it is unknown.
	latency time.Duration
	// shortest is the shortest of the samples since latency was last replaced.
	shortest time.Duration
	samples  int
	// armed is set while a timer runs for the next batch.
	armed bool
}

// observe records how long a batch took from its launch until it was applied.
func (c *pacer) observe(took time.Duration, writes, bytes int) {
	c.latency = min(c.latency, took)
	if writes > sampleWrites || bytes > sampleBytes {
		return
	}
	if c.samples == 0 || took < c.shortest {
		c.shortest = took
	}
	if c.samples++; c.samples == latencySamples {
		c.latency, c.samples = c.shortest, 0
	}
}

// interval returns the time between two batches, given the number of the member's busy pipelines.
// It returns 0 if batches are not paced.
func (c *pacer) interval(busy int64) time.Duration {
	interval := max(c.latency/batchesPerCommit, time.Duration(busy)*minEntryInterval)
	if c.latency < minPacedCommit || interval > c.latency/2 {
		return 0
	}
	return interval
}

// paceDueLocked reports whether a batch may follow those in flight. If it is only too early, it
// sets a timer.
func (p *Pipeline) paceDueLocked() bool {
	c, l := &p.mu.pacer, &p.env.Limits
	interval := c.interval(p.env.GroupCommitter.busy.Load())
	if interval == 0 || len(p.mu.inflight) >= maxPacedDepth {
		return false
	}
	bytes := 0
	for _, b := range p.mu.inflight {
		bytes += len(b.cmd)
	}
	if bytes >= l.Depth*l.BatchBytes {
		return false
	}
	wait := interval - p.env.Now().Sub(p.mu.inflight[len(p.mu.inflight)-1].launched)
	if wait > 0 && !c.armed {
		c.armed = true
		time.AfterFunc(wait, func() {
			p.mu.Lock()
			c.armed = false
			p.mu.Unlock()
			p.advance()
		})
	}
	return wait <= 0
}
