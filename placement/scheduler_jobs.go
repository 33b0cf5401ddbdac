package placement

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduler"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// loadEvery is how often the sequencer's member collects the members' load. Once the cluster
	// has been idle for idleAfter, it does so only once per idleAfter. That delay is acceptable,
	// because the rules act only on load that has lasted for a while anyway.
	loadEvery = 5 * time.Second
	idleAfter = time.Minute
	// tenantsEvery is the pause between two plans for the tenants. After a plan with nothing to do,
	// the pause grows by pausePerTenant for each tenant.
	tenantsEvery   = 250 * time.Millisecond
	pausePerTenant = time.Millisecond
)

// job is recurring work that would delay repairs if the loop did it itself. The loop starts each
// run on a goroutine of its own, and only while this member is the sequencer.
type job struct {
	ctx context.Context
	// needed reports whether the cluster has a use for the job. The first run starts after delay.
	needed func(*clusterstate.View) bool
	delay  time.Duration
	// run does the work once, and returns the time of the next run.
	run func() time.Time
	// running is held during a run, and protects due.
	running sync.Mutex
	due     time.Time
}

// runJob gives a job to the loop. It returns when the job's context and its last run have ended.
func (s *schedulerLoop) runJob(j *job) {
	select {
	case s.calls <- func() { s.jobs = append(s.jobs, j) }:
	case <-j.ctx.Done():
	}
	<-j.ctx.Done()
	j.running.Lock() // stays locked, so that no further run starts
}

// startJobs starts the jobs that are due. It returns the time until the next job is due, or 0.
func (s *schedulerLoop) startJobs() (next time.Duration) {
	s.jobs = slices.DeleteFunc(s.jobs, func(j *job) bool { return j.ctx.Err() != nil })
	for _, j := range s.jobs {
		if !j.running.TryLock() {
			continue
		}
		if s.core == nil || !j.needed(s.View()) {
			j.due = time.Time{}
			j.running.Unlock()
			continue
		}
		if j.due.IsZero() {
			j.due = time.Now().Add(j.delay)
		}
		if wait := time.Until(j.due); wait > 0 {
			next = min(cmp.Or(next, wait), wait)
			j.running.Unlock()
			continue
		}
		go func() {
			j.due = j.run()
			j.running.Unlock()
			s.jobEnded.signal()
		}()
	}
	return next
}

// LoadSource measures the members' load for the scheduler, and executes its splits. The calls of
// one node never overlap.
type LoadSource interface {
	// MeasureLoad includes possible split keys if boundaries is true.
	MeasureLoad(ctx context.Context, boundaries bool) *scheduler.Load
	// SplitAt splits a shard at encoded keys, which are in ascending order.
	SplitAt(ctx context.Context, shard uint64, keys [][]byte) error
}

// ScheduleLoad lets the scheduler apply the rules for load periodically, until ctx ends.
func (n *Node) ScheduleLoad(ctx context.Context, source LoadSource) {
	s := n.scheduler
	defer s.recent.setBottlenecks(nil)
	var idle idleBackoff
	s.runJob(&job{ctx: ctx, needed: func(*clusterstate.View) bool { return true }, delay: loadEvery, run: func() time.Time {
		now := time.Now()
		if idle.due(now, n.View(), n.Counters().Served.Load()) {
			s.applyLoad(ctx, source)
		}
		return now.Add(loadEvery)
	}})
}

// idleBackoff keeps the scheduler from polling the members of an idle cluster every few seconds.
type idleBackoff struct {
	view *clusterstate.View
	uses uint64
	// since is the last time that the cluster was active, which means that the field view or uses
	// changed. looked is the last time that the scheduler was allowed to poll the members.
	since, looked time.Time
}

// due reports whether to poll the members now. uses is a counter that increases while the sequencer
// serves requests.
func (l *idleBackoff) due(now time.Time, view *clusterstate.View, uses uint64) bool {
	if view != l.view || uses != l.uses {
		l.view, l.uses, l.since = view, uses, now
	}
	if now.Sub(l.since) > idleAfter && now.Sub(l.looked) < idleAfter {
		return false
	}
	l.looked = now
	return true
}

// ScheduleNow applies all rules immediately, and describes the changes that they have started. It
// does nothing unless this member is the sequencer.
func (n *Node) ScheduleNow(ctx context.Context, source LoadSource) (started []string) {
	var steps []takenStep
	_ = n.scheduler.call(ctx, func() { steps = n.scheduler.round(nil, true) }) // other members start nothing
	for _, step := range steps {
		switch add, remove := step.Command.GetAddReplica(), step.Command.GetRemoveReplica(); {
		case step.err != nil:
		case add != nil:
			started = append(started, fmt.Sprintf("add a replica of shard %d on %s", add.Shard, n.View().Name(add.Member)))
		case remove != nil:
			started = append(started, fmt.Sprintf("remove replica %d of shard %d", remove.Replica, remove.Shard))
		}
	}
	return append(started, n.scheduler.applyLoad(ctx, source)...)
}

// applyLoad measures the load, lets the loop decide with it, and describes the decisions for load.
// It executes the splits itself, while the loop continues with other operations.
func (s *schedulerLoop) applyLoad(ctx context.Context, source LoadSource) (decisions []string) {
	s.loadPass.Lock()
	defer s.loadPass.Unlock()
	var (
		boundaries bool
		core       *scheduler.Scheduler
		steps      []takenStep
	)
	if s.call(ctx, func() { boundaries = s.core.NeedsBoundaries() }) != nil {
		return nil // another member has become the sequencer, or ctx has ended
	}
	load := source.MeasureLoad(ctx, boundaries)
	_ = s.call(ctx, func() { // if the call fails, there are no steps
		core = s.core
		steps = s.round(load, false)
		s.recent.setBottlenecks(core.Bottlenecks())
	})
	for _, step := range steps {
		op := step.Operation
		if !op.ForLoad {
			continue
		}
		if op.Kind == scheduler.Split {
			step.err = source.SplitAt(ctx, op.Shards[0], op.SplitKeys)
			_ = s.call(s.ctx, func() { // a former leader has already abandoned the operation
				if s.core == core {
					core.Report(step.Step, nil, step.err)
					s.recordEnded()
					s.round(nil, false)
				}
			})
		}
		words := op.What + ": " + op.Reason
		if step.err != nil {
			words += fmt.Sprintf(", which failed: %v", step.err)
			s.log.Warn("an automatic shard operation failed", zap.String("decision", words))
		} else {
			s.log.Info("the cluster changed itself", zap.String("decision", words))
		}
		s.recent.note(time.Now(), words)
		decisions = append(decisions, words)
	}
	return decisions
}

// ScheduleTenants lets the scheduler move the tenants' members, until ctx ends. Each plan begins
// with purge, which reports whether it has tried to purge a tenant. If a concurrent change makes a
// proposal stale, the next plan decides again.
func (n *Node) ScheduleTenants(ctx context.Context, purge func(context.Context, *clusterstate.View) bool) {
	s := n.scheduler
	s.runJob(&job{ctx: ctx, needed: func(v *clusterstate.View) bool { return len(v.Tenants()) > 0 }, run: func() time.Time {
		v, pause := n.View(), tenantsEvery
		if purge(ctx, v) {
			return time.Now().Add(pause)
		}
		if records, ops := scheduler.MoveTenants(n.Snapshot(v)); len(records) > 0 {
			_ = s.call(ctx, func() { s.moveTenants(records, ops) }) // the next leader plans again
		} else {
			pause += time.Duration(len(v.Tenants())) * pausePerTenant
		}
		return time.Now().Add(pause)
	}})
}

// moveTenants proposes the tenants' next records, and adds their operations to the table.
func (s *schedulerLoop) moveTenants(records []*kvdpb.Tenant, ops []*scheduler.Operation) {
	for _, op := range ops {
		s.hold(op)
	}
	ctx, cancel := context.WithTimeout(s.ctx, 2*s.cfg.Election)
	defer cancel()
	res, repeated, err := s.updates.update(ctx, clusterstate.Command(&kvdpb.ChangeTenants{Put: records}))
	if err != nil && res != nil && !repeated {
		// The decision was based on an outdated cluster state. The next plan repeats it.
		s.log.Debug("placement: a change of tenant members was not begun", zap.Error(err))
		for _, op := range ops {
			s.release(op)
		}
		return
	}
	if err == nil {
		s.log.Info("moving tenant members", zap.Int("tenants", len(records)), zap.String("first", records[0].Name))
	} else {
		err = context.DeadlineExceeded // the command may have been applied
	}
	s.core.ReportTenants(ops, err, time.Since(s.began))
	s.recordEnded()
}
