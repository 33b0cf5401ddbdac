package client

import (
	"context"
	"sync"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// reportEvery is how often the replicator reports its progress to the standby.
	reportEvery   = 2 * time.Second
	reportTimeout = 5 * time.Second
	// laggingAfter is the replication lag at which the replicator starts reporting the phase
	// Lagging. The measurement can overstate the lag by up to two report intervals (reportEvery).
	laggingAfter = 10 * time.Second
	// maxSamples limits how many samples of the source's revision a LagMeter keeps while the
	// standby has not reached them.
	maxSamples = 4096
)

// startReports starts a goroutine that periodically reports the progress to the standby, until ctx
// ends. The goroutine calls stop if the standby's response shows that another replicator has taken
// over. Without the reports, a takeover would go unnoticed while the source is idle.
//
// The returned function starts a new phase and reports it immediately, so that the standby knows
// the phase even if this process is killed.
func (c *Replicator) startReports(ctx context.Context, tasks *sync.WaitGroup, stop func(error)) (enterPhase func(Phase)) {
	if c.cfg.Member != nil {
		return func(phase Phase) { c.tell(phase, 0, 0) }
	}
	lag := &LagMeter{Current: LagSample{At: time.Now()}}
	idle := make(chan struct{}, 1) // keeps an older report from overtaking a newer one
	report := func() {
		select {
		case idle <- struct{}{}:
			c.report(ctx, lag, stop)
			<-idle
		case <-ctx.Done():
		}
	}
	tasks.Go(func() {
		for range timeutil.EveryAfter(ctx, reportEvery) {
			report()
		}
	})
	return func(phase Phase) {
		c.reporting.Lock()
		c.progress, c.began = Progress{Phase: phase}, time.Now()
		c.reporting.Unlock()
		report()
	}
}

// report sends the progress to the standby, which derives its health from it.
func (c *Replicator) report(ctx context.Context, lag *LagMeter, stop func(error)) {
	asked := time.Now()
	reading, cancel := context.WithTimeout(ctx, reportTimeout)
	revision, err := c.cfg.Source.Revision(reading)
	cancel()
	c.reporting.Lock()
	p := c.progress
	c.reporting.Unlock()
	switch {
	case p.Phase != Following && err != nil:
		return // without reports, the standby shows the copy as stalled
	case p.Phase != Following:
		*lag = LagMeter{Current: LagSample{At: asked}}
	case err == nil:
		lag.Sample(revision, asked)
		p.Total = revision
	}
	if behind := time.Since(lag.Current.At); p.Phase == Following && behind >= laggingAfter {
		p.Phase, p.Elapsed = Lagging, behind
	}
	ctx, cancel = context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	now, err := c.admin().Tell(ctx, &kvdpb.StandbyTellRequest{Session: c.feeding(), Progress: &kvdpb.StandbyProgress{
		Feeder: c.cfg.Place, Phase: string(p.Phase), Done: p.Done, Total: p.Total, ElapsedMs: p.Elapsed.Milliseconds()}})
	if err == nil {
		lag.Reach(now.Reached)
		return
	}
	// Ignore the failed report, because another one follows soon. Stop only if the standby's status
	// shows that another replicator has taken over. A rejected report alone does not prove a
	// takeover. The standby also rejects a report if this replicator has just started a new
	// replication session.
	if now, err = c.admin().Status(ctx, &kvdpb.StandbyStatusRequest{}); err == nil && now.GetStandby().GetFeeder() != c.number {
		stop(ErrTakenOver)
	}
}

// LagMeter measures how far the standby lags behind the source, as a duration. It samples the
// source's revision over time, on the caller's clock.
type LagMeter struct {
	// Current is the newest sample whose revision the standby has reached.
	Current LagSample
	// samples are the source's revisions that the standby has not reached, oldest first.
	samples []LagSample
}

// LagSample is the source's revision at a time.
type LagSample struct {
	Revision int64
	At       time.Time
}

// Sample records the source's revision at a time.
func (m *LagMeter) Sample(revision int64, at time.Time) {
	if len(m.samples) < maxSamples {
		m.samples = append(m.samples, LagSample{revision, at})
	}
}

// Reach records that the standby has reached a revision.
func (m *LagMeter) Reach(revision int64) {
	for len(m.samples) > 0 && m.samples[0].Revision <= revision {
		m.Current, m.samples = m.samples[0], m.samples[1:]
	}
}
