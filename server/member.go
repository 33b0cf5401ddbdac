package server

import (
	"cmp"
	"context"
	"errors"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/feature/adopt"
	"github.com/kvd-io/kvd/feature/tenant"
	"github.com/kvd-io/kvd/feature/tenant/groups"
	"github.com/kvd-io/kvd/internal/certfile"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/server/cluster"
	"github.com/kvd-io/kvd/server/host"
	"github.com/kvd-io/kvd/server/joining"
	"github.com/kvd-io/kvd/server/recovery"
)

// Member is one running kvd process. It consists of the process-wide resources (the host), its
// member of the host cluster, and its tenant members.
//
// A recovery restarts all of these within the process. Each run is a Member of its own, and the
// exported methods act on the latest run (restart.go).
type Member struct {
	host    *host.Host
	cluster *cluster.Cluster
	server  *service
	tenants *tenant.Tenants
	// pods is nil unless a Kubernetes StatefulSet runs this member.
	pods     *joining.PodKeeper
	recovery *recovery.Node
	process  *process
}

// Start starts a member and returns when it is ready: the sequencer has responded, and the member
// has published its client URLs. Start gives up when ctx ends.
func Start(ctx context.Context, cfg *config.Config) (*Member, error) {
	// The JWT keys are not loaded until the member has joined, and a failure then leaves a learner
	// in the cluster.
	if err := auth.CheckTokenOption(cfg.AuthToken); err != nil {
		return nil, err
	}
	if err := adopt.Run(ctx, cfg, cmp.Or(cfg.Logger, zap.NewNop())); err != nil {
		return nil, err
	}
	m, err := startRuns(ctx, cfg, nil)
	if err == nil {
		m.process = supervise(m)
	}
	return m, err
}

// startRun starts one run of a member. A paused run never becomes ready, and ends with a restart.
func startRun(ctx context.Context, cfg *config.Config, restart *recovery.Restart) (*Member, error) {
	starting, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	m := &Member{}
	err := m.open(starting, cfg, restart, abort)
	if err == nil {
		err = m.becomeReady(starting)
	}
	if err == nil {
		return m, nil
	}
	failure := func() error {
		if ctx.Err() != nil {
			return nil
		}
		return cmp.Or(context.Cause(starting), err)
	}
	m.abandon(failure())
	return nil, cmp.Or(failure(), err)
}

// open builds the components in the order of their dependencies, lets peers connect and starts the
// host cluster.
func (m *Member) open(ctx context.Context, cfg *config.Config, restart *recovery.Restart, abort context.CancelCauseFunc) (err error) {
	if m.host, err = host.Open(ctx, cfg, abort); err != nil {
		return err
	}
	if m.recovery, err = recovery.New(m.host, restart); err != nil {
		return err
	}
	opts := cluster.HostOptions(m.host)
	opts.FindZone, opts.Groups.Paused = zoneOfNode(cfg), m.recovery.Paused()
	if m.cluster, err = cluster.Open(m.host, opts); err != nil {
		return err
	}
	m.cluster.RecordStart() // before any step that can fail, because a failure records a shutdown
	hosted, err := newTenants(m.cluster)
	if err != nil {
		return err
	}
	m.tenants, hosted.Recovery = hosted.Tenants, m.recovery.Feature()
	m.recovery.Attach(m.cluster, m.tenants)
	if m.server, err = openService(m.cluster, hosted); err != nil {
		return err
	}
	watcher := newHostMonitor(m.cluster)
	tenantMembers := &tenantFactory{
		HostCluster: m.cluster, Tunnels: groups.NewTunnels(m.host.Mesh, m.tenants.Missed), Monitor: watcher,
		Memory: memlimit.NewPools(0),
	}
	m.tenants.Register(m.host.Mesh.Registrar(), tenant.Runtime{Open: tenantMembers.Open, CheckSpace: spaceCheck(m.server.Space)})
	if err := m.host.Listen(m.cluster.Receiver(), tenantMembers.Tunnels); err != nil {
		return err
	}
	m.cluster.Go(func(ctx context.Context) { m.host.SeekMembers(ctx, m.cluster.Placement) })
	if m.recovery.Paused() {
		m.cluster.Placement.Start()
		return nil
	}
	m.server.Start()
	watcher.Add(m.server)
	m.cluster.GoAfterBarrier(watcher.Run)
	return nil
}

// becomeReady waits until the cluster responds, publishes this member's client URLs, starts its
// tenant members and begins to serve clients.
func (m *Member) becomeReady(ctx context.Context) error {
	c := m.cluster
	if m.recovery.Paused() {
		return m.stayPaused(ctx)
	}
	if err := m.server.StartProbes(); err != nil {
		return err
	}
	c.Go(m.disconnectRemoved)
	c.Go(m.awaitRemoval)
	c.Go(m.detectExclusion)
	c.Go(m.warnIfUnreachable)
	if err := m.verifyIdentity(ctx); err != nil {
		return err
	}
	if err := m.join(ctx); err != nil {
		return err
	}
	m.host.Roster.Confirm()
	c.Go(m.updatePeerURLs)
	m.recordIdentity()
	c.Go(m.keepIdentityRecorded)
	if err := m.server.Verify(ctx); err != nil {
		return err
	}
	if err := m.bootstrapAuth(ctx); err != nil {
		return err
	}
	if err := m.server.follower.Bootstrap(ctx); err != nil {
		return err
	}
	if err := m.tenants.Start(); err != nil {
		return err
	}
	c.Go(m.server.Safety.BecomeReady)
	if c.Identity.Fresh {
		// A new cluster should pass /readyz as soon as it serves clients. A member that has much to
		// copy serves in the meantime.
		_ = m.server.AwaitReady(ctx)
	}
	c.FollowUpOnRecovery()
	c.RecordReady()
	if err := m.server.Serve(); err != nil {
		return err
	}
	c.Log.Info("ready to serve client requests", zap.String("name", c.Config.Name), zap.Strings("client-urls", c.ClientURLs()))
	if len(c.Config.Join) > 0 {
		c.Go(m.promoteWhenReady)
	}
	if err := m.openPods(); err != nil {
		return err
	}
	if !m.host.Started() {
		return context.Cause(ctx)
	}
	m.recovery.SetReady()
	return nil
}

// Stopped delivers an error if the member fails or is removed. The caller must still call Close.
func (m *Member) Stopped() <-chan error { return m.process.stopped }

// Close stops the member gracefully and returns when it has stopped.
func (m *Member) Close() { m.process.close() }

// stop ends a run that is ready, after handing its work over to other members.
func (m *Member) stop() {
	m.host.Log.Info("stopping")
	m.cluster.RecordShutdown(m.host.Failure())
	m.host.BeginShutdown()
	m.recovery.Close()
	logged := m.server.LogStopCost()
	if len(m.cluster.Placement.View().Tenants()) > 0 {
		<-logged // LogStopCost needs the tenant members to be running
	}
	m.tenants.Stop(true)
	m.server.HandOver(func() { <-logged })
	m.close()
}

// abandon ends a run without a handover. failure is nil if the end was requested.
func (m *Member) abandon(failure error) {
	if m.recovery != nil {
		m.recovery.Close()
	}
	if _, restarts := errors.AsType[*recovery.Restart](failure); restarts && m.server != nil {
		m.host.Log.Info(failure.Error())
		m.server.API.Stop(clientGrace(m.host.Config.ElectionTimeout)) // let kvctl get its response
	}
	if m.cluster != nil {
		m.cluster.RecordShutdown(failure)
	}
	m.close()
}

// close closes the components that were opened. Unlike stop, it does not first hand this member's
// shards over to other members.
func (m *Member) close() {
	if m.tenants != nil {
		m.host.BeginShutdown()
		m.tenants.Stop(false)
	}
	if m.cluster != nil {
		m.cluster.Close()
	}
	if m.host != nil {
		m.host.Close()
	}
}

// Prepare must be called before Start. It logs the configuration warnings, and loads or creates the
// certificates.
func Prepare(cfg *config.Config) error {
	logger := cmp.Or(cfg.Logger, zap.NewNop())
	for _, warning := range cfg.Warnings {
		logger.Warn("check the configuration", zap.String("setting", warning.Flag), zap.String("reason", warning.Reason))
	}
	if certfile.PeerPortAcceptsClients(&cfg.ClientTLS, &cfg.PeerTLS) && config.Secure(cfg.ListenPeerURLs) {
		logger.Warn("check the configuration", zap.String("setting", certfile.Setting),
			zap.String("reason", certfile.Risk+": "+certfile.Advice))
	}
	if _, err := rootPassword(cfg); err != nil {
		return err
	}
	return cfg.SetupTLS(logger)
}
