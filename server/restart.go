package server

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/server/recovery"
	"github.com/kvd-io/kvd/version"
)

// quorumWait is how many election timeouts a restarted member waits for a leader before it opens
// its client port for a recovery. Until then, clients wait for the port or use other members, which
// is better for them during an ordinary restart.
const quorumWait = 10

// process follows the runs of a member once it has been ready.
type process struct {
	// current is nil during a restart.
	current atomic.Pointer[Member]
	stopped chan error
	cancel  context.CancelFunc
	done    chan struct{}
}

// startRuns starts a member, and restarts it as often as a recovery requests, until it is ready.
// restart is the request that has ended the previous run, if any.
func startRuns(ctx context.Context, cfg *config.Config, restart *recovery.Restart) (*Member, error) {
	for {
		if restart != nil && cfg.ForceNewCluster { // the flag applies only to the start of the process
			cfg = new(*cfg)
			cfg.ForceNewCluster, cfg.Restarted = false, true
		}
		m, err := startRun(ctx, cfg, restart)
		if !errors.As(err, &restart) {
			return m, err
		}
	}
}

// supervise restarts a ready member when a recovery requests it, and stops it on process.close.
func supervise(first *Member) *process {
	ctx, cancel := context.WithCancel(context.Background())
	p := &process{stopped: make(chan error, 1), cancel: cancel, done: make(chan struct{})}
	p.current.Store(first)
	go func() {
		defer close(p.done)
		for m := first; m != nil; p.current.Store(m) {
			m = p.follow(ctx, m)
		}
	}()
	return p
}

// follow waits for the end of a run, and returns the next run or nil.
func (p *process) follow(ctx context.Context, m *Member) *Member {
	select {
	case <-ctx.Done():
	case err := <-m.host.Failed():
		if restart, ok := errors.AsType[*recovery.Restart](err); ok {
			p.current.Store(nil)
			m.abandon(err)
			next, err := startRuns(ctx, m.host.Config, restart)
			if err != nil && ctx.Err() == nil {
				p.stopped <- err
			}
			return next
		}
		p.stopped <- err
		<-ctx.Done()
	}
	m.stop()
	return nil
}

func (p *process) close() {
	p.cancel()
	<-p.done
}

// join waits until this member has caught up with the cluster. If a member that has run before
// finds no quorum, it meanwhile serves the requests that diagnose and repair the loss, unless
// it is waiting at the startup barrier.
func (m *Member) join(ctx context.Context) error {
	if m.host.Identity.Fresh {
		return m.cluster.Join(ctx)
	}
	waiting, joined := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		election := m.host.Config.ElectionTimeout
		for deadline := time.Now().Add(quorumWait * election); timeutil.Sleep(waiting, election); {
			m.server.API.CheckQuorum()
			// A removed member may reach the sequencer, but it never catches up.
			if time.Now().After(deadline) && m.cluster.Level() >= version.Oldest &&
				(m.cluster.Membership.Excluded() || !m.reachesSequencer(waiting)) {
				if !m.cluster.Membership.Excluded() {
					m.tenants.StartWithoutQuorum()
				}
				m.server.API.StartWithoutQuorum()
				return
			}
		}
	}()
	defer func() {
		joined()
		<-done
	}()
	return m.cluster.Join(ctx)
}

// reachesSequencer reports whether the sequencer responds, or the caller has stopped waiting. A
// known leader does not prove that, because a non-voter is not told when its leader steps down.
func (m *Member) reachesSequencer(ctx context.Context) bool {
	attempt, cancel := context.WithTimeout(ctx, m.host.Config.ElectionTimeout)
	defer cancel()
	_, err := m.cluster.Placement.Current(attempt)
	return err == nil || ctx.Err() != nil
}

// stayPaused serves the requests of a recovery until it restarts the member.
func (m *Member) stayPaused(ctx context.Context) error {
	if err := m.server.API.StartMetrics(); err != nil {
		return err
	}
	m.server.API.StartWithoutQuorum()
	<-ctx.Done()
	return context.Cause(ctx)
}

var errRestarting = errors.New("the member is restarting for a recovery")

// CaughtUp returns nil if this member has its data, so that a rolling restart can continue with the
// next member. Otherwise the error says what is missing. It does not block.
func (m *Member) CaughtUp() error {
	run := m.process.current.Load()
	if run == nil {
		return errRestarting
	}
	return run.server.Safety.CaughtUp()
}
