package tenant

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/feature/tenant/tenantspec"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

const (
	// retention is how long a deleted tenant can be undeleted.
	retention = 7 * 24 * time.Hour
	// levelTimeout limits the wait for a new or just upgraded cluster to reach the compatibility
	// level that an open tenant needs.
	levelTimeout = 3 * time.Second
	// deadlineMargin is how long before the caller's deadline a request stops waiting and reports
	// that the tenant is not serving yet.
	deadlineMargin = hostTimeout + time.Second/2
)

// Admin serves the tenant API to the root user of the host cluster.
type Admin struct {
	kvdpb.UnimplementedTenantAdminServer
	cfg        *Config
	supervisor *supervisor
	door       *Door
	survey     *survey
	// creations staggers the creation of tenants. Concurrent proposals would all pick the same
	// tenant number, and all but one would have to be repeated.
	creations stagger
}

// Create implements kvdpb.TenantAdminServer.
func (a *Admin) Create(ctx context.Context, req *kvdpb.TenantCreateRequest) (*kvdpb.TenantResponse, error) {
	a.awaitOpenLevel(ctx, req.Settings)
	t, err := a.create(ctx, req.Name, func(v *clusterstate.View, t *kvdpb.Tenant) error {
		if err := checkNameFree(v, t.Name); err != nil {
			return err
		}
		if err := a.applyNewSettings(v, t, req.Settings); err != nil {
			return err
		}
		return a.cfg.checkAccess(ctx, v, t, 0, req.Settings)
	})
	if err != nil {
		return nil, err
	}
	return a.respond(ctx, "created", t)
}

// create adds a new tenant record to the cluster state. complete fills in the settings from the
// request, and may be called more than once.
func (a *Admin) create(
	ctx context.Context, name string, complete func(*clusterstate.View, *kvdpb.Tenant) error,
) (t *kvdpb.Tenant, err error) {
	if err := checkName(name); err != nil {
		return nil, err
	}
	done, err := a.creations.wait(ctx)
	if err != nil {
		return nil, status.FromContextError(err).Err()
	}
	defer done()
	a.cfg.HostCluster.HungDisks(ctx) // so that the plan counts these hosts as down
	// Choose a random cluster ID, leaving room above it: the tenant's member IDs are the cluster ID
	// plus 1, 2, and so on.
	id := 1 + rand.Uint64N(math.MaxInt64-math.MaxUint32)
	err = change(ctx, a.cfg.HostCluster, func(v *clusterstate.View) (*kvdpb.ChangeTenants, error) {
		switch {
		case v.Tenant(t.GetNumber()).GetClusterId() == id: // an earlier attempt was applied
			return nil, nil
		case len(v.Tenants()) >= maxTenants:
			return nil, refused("the cluster already has the maximum of %d tenants, including deleted ones: "+
				"purge deleted tenants first", maxTenants)
		}
		t = &kvdpb.Tenant{
			Number: v.LastTenant() + 1, Version: 1, ClusterId: id, Name: name, CreatedUnix: time.Now().Unix(),
			Limits: tenantspec.DefaultLimits(), Level: uint32(v.Level()),
		}
		if err := complete(v, t); err != nil {
			return nil, err
		}
		t.Seats = a.cfg.planWithSpace(v, false).InitialMembers(t.Number, !t.Restored)
		t.Founders = uint32(len(t.Seats))
		return put(t), nil
	})
	return t, err
}

// awaitOpenLevel lets a request that marks a tenant as open wait for the level that it needs.
func (a *Admin) awaitOpenLevel(ctx context.Context, s *kvdpb.TenantSettings) {
	if !s.GetOpen() {
		return
	}
	_ = a.cfg.HostCluster.Barrier(ctx) // raise-level may just have changed; an error recurs later
	ctx, cancel := context.WithTimeout(ctx, levelTimeout)
	defer cancel()
	rises := func(v *clusterstate.View) bool {
		return v.Level() < version.Level11 && clusterstate.RaisesLevel(v.Settings)
	}
	node := a.cfg.HostCluster
	for changed := node.Changed(); rises(node.View()) && ctx.Err() == nil; changed = node.Changed() {
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// applyNewSettings is like applySettings, but for a new tenant. It also assigns a port if clients
// would otherwise have no address for the tenant.
func (a *Admin) applyNewSettings(v *clusterstate.View, t *kvdpb.Tenant, s *kvdpb.TenantSettings) error {
	if flags := &a.cfg.Flags.Tenants; (s == nil || s.Port == nil && s.PortNumber == nil) && flags.Domain == "" && flags.Ports() > 0 {
		if err := a.cfg.applySettings(v, t, &kvdpb.TenantSettings{Port: new(true)}); err != nil {
			return err
		}
	}
	return a.cfg.applySettings(v, t, s)
}

// respond builds the response to a change of tenant t, after the hosts have acted on the new
// record. If the tenant is meant to be serving, respond also waits until one of its members serves.
func (a *Admin) respond(ctx context.Context, what string, t *kvdpb.Tenant) (*kvdpb.TenantResponse, error) {
	a.cfg.Logger.Info("a tenant was "+what, zap.String("tenant", t.Name), zap.Uint32("number", t.Number))
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	deadline, _ := ctx.Deadline()
	for {
		reports := a.survey.query(ctx, &kvdpb.SeatsReportRequest{Numbers: []uint32{t.Number}, Newest: true, CheckCertificates: true})
		d := a.cfg.describe(a.cfg.HostCluster.View(), t, reports)
		if t.State != kvdpb.Tenant_SERVING || anyReport(d.Seats, (*kvdpb.SeatReport).GetServing) {
			notes := a.cfg.notes(t, d.Closed)
			if gap, ok := reports.uncovered[t.Number]; ok {
				notes = append(notes, fmt.Sprintf("WARNING: %s: %s", gap, coverageAdvice))
			}
			return &kvdpb.TenantResponse{Tenant: d.TenantStatus, Notes: notes}, nil
		}
		if time.Until(deadline) < deadlineMargin || anyReport(d.Seats, func(r *kvdpb.SeatReport) bool { return r.GetFailure() != "" }) {
			return nil, refused("tenant %s was %s but is not serving yet: %s", t.Name, what, d.Trouble)
		}
		if !timeutil.Sleep(ctx, routeRetry) {
			return nil, status.FromContextError(ctx.Err()).Err()
		}
	}
}

// update applies edit to the tenant record that find selects. It fails if find selects a different
// tenant on a retry. Changing a tenant's name, state, port or CA closes its client connections.
func (a *Admin) update(
	ctx context.Context, find func(*clusterstate.View) (*kvdpb.Tenant, error), edit func(*clusterstate.View, *kvdpb.Tenant) error,
) (next *kvdpb.Tenant, err error) {
	err = change(ctx, a.cfg.HostCluster, func(v *clusterstate.View) (*kvdpb.ChangeTenants, error) {
		t, err := find(v)
		if err != nil {
			return nil, err
		}
		if next != nil && next.Number != t.Number {
			return nil, status.Errorf(codes.Aborted, "kvd: the name %s now belongs to a different tenant; nothing was changed", t.Name)
		}
		if err := a.checkChange(ctx, t); err != nil {
			return nil, err
		}
		next = clusterstate.NextVersion(t)
		if err := edit(v, next); err != nil {
			return nil, err
		}
		if next.Name != t.Name || next.State != t.State || next.Port != t.Port || !bytes.Equal(next.ClientCa, t.ClientCa) {
			next.DoorVersion++
		}
		return put(next), nil
	})
	return next, err
}

// serving returns a function that looks up the tenant with the given name, among the tenants that
// are in service.
func serving(name string) func(*clusterstate.View) (*kvdpb.Tenant, error) {
	return func(v *clusterstate.View) (*kvdpb.Tenant, error) {
		if t := v.TenantNamed(name); t != nil {
			return t, nil
		}
		return nil, notFound(name)
	}
}

func notFound(name string) error {
	return status.Errorf(codes.NotFound, "kvd: there is no tenant %.80q; list all tenants with `kvctl tenant list --deleted`", name)
}

// explainUnknown returns the error for a name that this member cannot route. Until the member has
// joined the cluster, its list of tenants may be outdated, so the tenant may exist.
func (k *supervisor) explainUnknown(name string) error {
	if k.isStarted() {
		return notFound(name)
	}
	return status.Error(codes.Unavailable, "kvd: this member does not know the tenant, but it has started without quorum: "+
		"use another member, or restore quorum first; see docs/recovery.md")
}

// inactive returns the tenants with the given name that are deleted or being restored, latest purge
// time first. If number is not 0, it returns only the tenant with that number.
func inactive(v *clusterstate.View, name string, number uint32) []*kvdpb.Tenant {
	all := slices.DeleteFunc(slices.Clone(v.Tenants()), func(t *kvdpb.Tenant) bool {
		return t.State == kvdpb.Tenant_SERVING || t.Name != name || (number != 0 && t.Number != number)
	})
	slices.Reverse(all)
	slices.SortStableFunc(all, func(a, b *kvdpb.Tenant) int { return int(b.PurgeUnix - a.PurgeUnix) })
	return all
}

// Change implements kvdpb.TenantAdminServer.
func (a *Admin) Change(ctx context.Context, req *kvdpb.TenantChangeRequest) (*kvdpb.TenantResponse, error) {
	a.awaitOpenLevel(ctx, req.Settings)
	t, err := a.update(ctx, serving(req.Name), func(v *clusterstate.View, t *kvdpb.Tenant) error {
		if req.NewName != "" && req.NewName != t.Name {
			if err := checkNameFree(v, req.NewName); err != nil {
				return err
			}
			t.Name = req.NewName
		}
		if err := a.cfg.applySettings(v, t, req.Settings); err != nil || req.Settings.GetClientCa() == nil {
			return err
		}
		return a.cfg.checkAccess(ctx, v, t, 0, req.Settings)
	})
	if err != nil {
		return nil, err
	}
	return a.respond(ctx, "changed", t)
}

// Delete implements kvdpb.TenantAdminServer.
func (a *Admin) Delete(ctx context.Context, req *kvdpb.TenantDeleteRequest) (*kvdpb.TenantResponse, error) {
	purgeUnix := a.retentionEnd(ctx)
	t, err := a.update(ctx, serving(req.Name), func(_ *clusterstate.View, t *kvdpb.Tenant) error {
		t.State, t.PurgeUnix = kvdpb.Tenant_DELETED, purgeUnix
		return nil
	})
	if err != nil {
		return nil, err
	}
	return a.respond(ctx, "deleted", t)
}

// retentionEnd returns when a tenant that is deleted now may be purged. It uses the latest of the
// hosts' clocks, so that one slow clock does not shorten the retention period.
func (a *Admin) retentionEnd(ctx context.Context) (unix int64) {
	// Use a short timeout, because kvctl's deadline must also cover the change to the tenant.
	ctx, cancel := context.WithTimeout(ctx, factsTimeout/4)
	defer cancel()
	now := time.Now().Unix()
	for _, h := range a.survey.facts(ctx) {
		now = max(now, h.NowUnix)
	}
	return now + int64(retention.Seconds())
}

// Undelete implements kvdpb.TenantAdminServer.
func (a *Admin) Undelete(ctx context.Context, req *kvdpb.TenantUndeleteRequest) (*kvdpb.TenantResponse, error) {
	find := func(v *clusterstate.View) (*kvdpb.Tenant, error) {
		for _, t := range inactive(v, req.Name, req.Number) {
			if t.State == kvdpb.Tenant_DELETED {
				return t, nil
			}
		}
		return nil, status.Errorf(codes.NotFound,
			"kvd: there is no deleted tenant %.80q; list all tenants with `kvctl tenant list --deleted`", req.Name)
	}
	t, err := a.update(ctx, find, func(v *clusterstate.View, t *kvdpb.Tenant) error {
		if req.NewName != "" {
			t.Name = req.NewName
		} else if v.TenantNamed(t.Name) != nil {
			return status.Errorf(codes.AlreadyExists,
				"kvd: another tenant is now named %s: rename or delete that tenant, or choose a new name with --as", t.Name)
		}
		if err := checkNameFree(v, t.Name); err != nil {
			return err
		}
		t.State, t.PurgeUnix = kvdpb.Tenant_SERVING, 0
		if err := a.cfg.applySettings(v, t, req.Settings); err != nil {
			return err
		}
		return a.cfg.checkAccess(ctx, v, t, 0, req.Settings)
	})
	if err != nil {
		return nil, err
	}
	return a.respond(ctx, "undeleted", t)
}

// Purge implements kvdpb.TenantAdminServer.
func (a *Admin) Purge(ctx context.Context, req *kvdpb.TenantPurgeRequest) (*kvdpb.TenantResponse, error) {
	var t *kvdpb.Tenant
	err := change(ctx, a.cfg.HostCluster, func(v *clusterstate.View) (*kvdpb.ChangeTenants, error) {
		switch all := inactive(v, req.Name, req.Number); {
		case len(all) > 1:
			return nil, invalid("%d deleted or restoring tenants are named %s: "+
				"select one with --number (see `kvctl tenant list --deleted`)", len(all), req.Name)
		case len(all) == 1:
			t = all[0]
			if err := a.checkChange(ctx, t); err != nil {
				return nil, err
			}
			return drop(t), nil
		case v.TenantNamed(req.Name) != nil && req.Number == 0:
			return nil, refused("tenant %s is in service: delete it before you purge it", req.Name)
		}
		return nil, notFound(req.Name)
	})
	if err != nil {
		return nil, err
	}
	return a.respond(ctx, "purged", t)
}

// List implements kvdpb.TenantAdminServer.
func (a *Admin) List(ctx context.Context, req *kvdpb.TenantListRequest) (*kvdpb.TenantListResponse, error) {
	fresh, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	_ = a.cfg.HostCluster.Barrier(fresh) // without quorum, the local view is the best available
	resp := &kvdpb.TenantListResponse{}
	all, _ := a.survey.list(ctx, func(t *kvdpb.Tenant) bool {
		return (req.Name == "" || t.Name == req.Name) && (req.Deleted || t.State != kvdpb.Tenant_DELETED)
	}, false)
	for _, d := range all {
		resp.Tenants = append(resp.Tenants, d.TenantStatus)
	}
	if req.Name != "" && len(resp.Tenants) == 0 {
		return nil, notFound(req.Name)
	}
	return resp, nil
}

// Connect implements kvdpb.TenantAdminServer.
func (a *Admin) Connect(stream grpc.BidiStreamingServer[kvdpb.TenantConnectRequest, kvdpb.CarriedBytes]) error {
	req, err := stream.Recv()
	if err != nil {
		return err
	}
	t := a.door.find(req.Name)
	if t == nil {
		return a.door.supervisor.explainUnknown(req.Name)
	}
	head := &kvdpb.SeatsCarryRequest{
		Number: t.Number, DoorVersion: t.DoorVersion, Grpc: true, Administrator: true, Address: reqctx.RemoteAddress(stream.Context()),
	}
	caller := reqctx.CallerOf(stream.Context())
	head.AdministratorUser, head.AdministratorCertificate = caller.User, strings.ToValidUTF8(caller.Certificate, "?")
	return serveCarried(stream, func(conn net.Conn) error {
		if req.MemberId != 0 {
			return a.door.routeToHost(clusterstate.TenantMemberOf(t, req.MemberId).GetHost(), head, conn)
		}
		return a.door.route(stream.Context(), head, conn)
	})
}

const (
	// placeholderName is the name of the temporary tenant that RetirePorts creates. If the host
	// fails and leaves that tenant behind, the tenant is purged after placeholderExpiry.
	placeholderName   = "retiring-ports"
	placeholderExpiry = 10 * time.Minute
)

// RetirePorts implements kvdpb.TenantAdminServer. It marks ports as used, so that they are never
// assigned automatically. The cluster state remembers every port that a tenant has released, so
// RetirePorts creates a placeholder tenant that takes and releases each port.
func (a *Admin) RetirePorts(ctx context.Context, req *kvdpb.TenantRetirePortsRequest) (*kvdpb.TenantRetirePortsResponse, error) {
	if slices.ContainsFunc(req.Positions, func(p uint32) bool { return p == 0 || p > math.MaxUint16 }) {
		return nil, invalid("a position in --tenant-ports must be between 1 and %d", math.MaxUint16)
	}
	// Skip ports that a tenant holds: they are retired when the tenant releases them.
	known := func(v *clusterstate.View, position uint32) bool {
		return v.TenantPortWasUsed(position) || slices.ContainsFunc(v.Tenants(), func(t *kvdpb.Tenant) bool { return t.Port == position })
	}
	positions := slices.DeleteFunc(slices.Clone(req.Positions), func(p uint32) bool { return known(a.cfg.HostCluster.View(), p) })
	if len(positions) == 0 {
		return &kvdpb.TenantRetirePortsResponse{}, nil
	}
	placeholder, err := a.create(ctx, placeholderName, func(_ *clusterstate.View, t *kvdpb.Tenant) error {
		t.State, t.Restored, t.PurgeUnix = kvdpb.Tenant_RESTORING, true, time.Now().Add(placeholderExpiry).Unix()
		return nil
	})
	if err != nil {
		return nil, err
	}
	defer a.abandon(ctx, placeholder.Number)
	for _, position := range append(positions, 0) {
		if err := change(ctx, a.cfg.HostCluster, func(v *clusterstate.View) (*kvdpb.ChangeTenants, error) {
			t := v.Tenant(placeholder.Number)
			if t == nil {
				return nil, refused("not all ports were retired because the record %s was purged: try again", placeholderName)
			}
			if position != 0 && known(v, position) {
				return nil, nil
			}
			next := clusterstate.NextVersion(t)
			next.Port = position
			return put(next), nil
		}); err != nil {
			return nil, err
		}
	}
	return &kvdpb.TenantRetirePortsResponse{}, nil
}

// maxStagger is the longest time for which one proposal holds up the next; see stagger.
const maxStagger = time.Second

// stagger makes proposals that would conflict wait for each other, so that they normally run one at
// a time. Unlike a lock, it does not guarantee that: the next proposal starts after maxStagger even
// if the previous one is still running. Correctness does not depend on stagger, because the cluster
// rejects conflicting proposals.
type stagger chan struct{}

func newStagger() stagger { return make(stagger, 1) }

// wait blocks until the previous proposal has finished or has been running for maxStagger. The
// caller must call done when its own proposal has finished.
func (s stagger) wait(ctx context.Context) (done func(), err error) {
	select {
	case s <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	release := sync.OnceFunc(func() { <-s })
	timer := time.AfterFunc(maxStagger, release)
	return func() {
		timer.Stop()
		release()
	}, nil
}
