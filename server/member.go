package server

import (
	"context"
	"sync"

	"github.com/kvd-io/kvd/server/config"
	"github.com/kvd-io/kvd/server/pods"
)

// Member is one running member: a host, and the cluster on it that keeps the list of the hosts.
type Member struct {
	host    *Host
	cluster *Cluster
	// pods is nil unless a stateful set of Kubernetes runs this member.
	pods      *pods.Keeper
	closeOnce sync.Once
}

// Start starts a member and returns when it is ready: a sequencer answered it and
// it has published its client URLs. It gives up when ctx ends.
func Start(ctx context.Context, cfg *config.Config) (*Member, error) {
	starting, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	m := &Member{host: newHost(cfg, cancel)}
	if err := m.start(starting); err != nil {
		m.undo()
		if cause := context.Cause(starting); cause != nil && ctx.Err() == nil {
			err = cause
		}
		return nil, err
	}
	return m, nil
}

func (m *Member) start(ctx context.Context) error {
	if err := m.open(ctx); err != nil {
		return err
	}
	if err := m.host.start(ctx, firstCluster, m.cluster); err != nil {
		return err
	}
	if len(m.host.cfg.Join) > 0 {
		m.cluster.untilClosed(m.voteWhenReady)
	}
	if err := m.openPods(); err != nil {
		return err
	}
	if !m.host.started() {
		return context.Cause(ctx)
	}
	return nil
}

// open opens the host, and makes the cluster that tells it who the others are.
func (m *Member) open(ctx context.Context) error {
	h := m.host
	if err := h.openDirectory(ctx); err != nil {
		return err
	}
	m.cluster = clusterOf(h.cfg, h.id, h.log, h.fail)
	m.cluster.arrive, m.cluster.settled = m.arrive, m.settled
	m.cluster.findZone = zoneOfNode(h.cfg)
	return h.open(ctx, m.cluster)
}

// Stopped yields an error when the member broke down by itself. Close must still
// be called.
func (m *Member) Stopped() <-chan error { return m.host.stopped }

// Close stops the member gracefully and returns when it has stopped.
func (m *Member) Close() {
	m.closeOnce.Do(func() {
		m.host.log.Info("stopping")
		m.cluster.handOver()
		m.undo()
	})
}

func (m *Member) undo() {
	if m.cluster != nil {
		m.cluster.undo()
	}
	m.host.undo()
}
