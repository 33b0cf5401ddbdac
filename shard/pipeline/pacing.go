package pipeline

import "time"

// Pacing
//
// With only one batch in flight, a write waits for the previous commit and then for its own. That
// is efficient while a commit mostly costs CPU time. If commits mostly wait for the network or a
// disk, the pipeline instead sends batches at even intervals, whether or not they are full.
//
// Pacing changes only the time at which a batch is sent. Each batch carries its sequence number
// within the epoch, so batches apply in order or not at all.

const (
	// minPacedCommit is the commit latency from which batches are paced: they are sent at even
	// intervals, without waiting for the previous commit.
	minPacedCommit = 2 * time.Millisecond
	// When commits are slow, batches are sent at even intervals (paced). At most batchesPerCommit
	// batches are sent in the time that one commit takes. At most maxPacedDepth batches are in
	// flight, even if commits slow down further.
	batchesPerCommit = 8
	maxPacedDepth    = 2 * batchesPerCommit
	// minEntryInterval limits the CPU cost of sending batches at even intervals (pacing). All
	// pipelines of a member together send at most one such batch per minEntryInterval.
	minEntryInterval = 500 * time.Microsecond

	// The estimate of the commit latency is the lowest of latencySamples measured commits. The
	// commit of a small batch is always measured. A batch is small if it has at most sampleWrites
	// writes and sampleBytes bytes.
	latencySamples = 4
	sampleWrites   = 16
	sampleBytes    = 64 << 10
	// cpuPerWrite and cpuPerByte are generous estimates of a batch's CPU cost. A large batch may be
	// slow only because the CPUs are busy. So its latency is sampled only if it exceeds the
	// estimated CPU cost, multiplied by the number of the member's busy pipelines.
	cpuPerWrite = 100 * time.Microsecond
	cpuPerByte  = 100 * time.Nanosecond
)

// pacer estimates a pipeline's commit latency, in order to send batches at even intervals when
// commits are slow. Pipeline.mu guards it.
type pacer struct {
	// latency is the commit latency, or 0 while it is unknown.
	latency time.Duration
	// shortest is the lowest commit latency that was sampled since the estimate (the field latency)
	// was last replaced.
	shortest time.Duration
	samples  int
	// armed is set while a timer runs for the next batch.
	armed bool
}

// observe updates the estimate of the commit latency with the time that a batch took from being
// sent until it was applied. busy is the number of this member's pipelines that have pending raft
// proposals.
func (c *pacer) observe(took time.Duration, writes, bytes int, busy int64) {
	c.latency = min(c.latency, took)
	cpu := (time.Duration(writes)*cpuPerWrite + time.Duration(bytes)*cpuPerByte) * time.Duration(max(busy, 1))
	if (writes > sampleWrites || bytes > sampleBytes) && took <= cpu {
		return
	}
	if c.samples == 0 || took < c.shortest {
		c.shortest = took
	}
	if c.samples++; c.samples == latencySamples {
		c.latency, c.samples = c.shortest, 0
	}
}

// interval returns the time to wait between two batches, or 0 if batches should not be sent at even
// intervals. busy is the number of this member's pipelines that have pending raft proposals.
func (c *pacer) interval(busy int64) time.Duration {
	interval := max(c.latency/batchesPerCommit, time.Duration(busy)*minEntryInterval)
	if c.latency < minPacedCommit || interval > c.latency/2 {
		return 0
	}
	return interval
}

// paceDueLocked reports whether pacing allows another batch to be sent while earlier batches are in
// flight. If the only obstacle is that the interval has not passed yet, it sets a timer to check
// again.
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
	last := p.mu.overlapFrom
	if last.IsZero() {
		last = p.mu.inflight[len(p.mu.inflight)-1].launched
	}
	wait := interval - p.env.Now().Sub(last)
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
