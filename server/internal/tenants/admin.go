package tenants

import (
	"bytes"
	"context"
	"math"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/pause"
	"github.com/kvd-io/kvd/internal/remote"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

const (
	// keptFor is how long a tenant can be undeleted.
	keptFor = 7 * 24 * time.Hour
	// levelPatience is how long a cluster that has just begun, or was just upgraded, may take to
	// rise to the level of tenants.
	levelPatience = 3 * time.Second
	// serveSpare is how long before the caller's patience ends it is told that a tenant does not
	// serve yet.
	serveSpare = askTimeout + time.Second/2
)

// Admin serves what root of the first cluster asks about tenants.
type Admin struct {
	kvdpb.UnimplementedTenantAdminServer
	cfg    *Config
	keeper *keeper
	door   *Door
	survey *survey
	// founding is held while a new record is put: all would take the same number.
	founding sync.Mutex
}

// Create implements kvdpb.TenantAdminServer.
func (a *Admin) Create(ctx context.Context, req *kvdpb.TenantCreateRequest) (*kvdpb.TenantResponse, error) {
	t, err := a.found(ctx, req.Name, func(v *clusterstate.View, t *kvdpb.Tenant) error {
		if err := free(v, t.Name); err != nil {
			return err
		}
		if err := a.settleNew(v, t, req.Settings); err != nil {
			return err
		}
		return a.cfg.ownCA(v, t, 0)
	})
	if err != nil {
		return nil, err
	}
	return a.done(ctx, "created", t)
}

// found puts a new record, which shape completes.
func (a *Admin) found(ctx context.Context, name string, shape func(*clusterstate.View, *kvdpb.Tenant) error) (t *kvdpb.Tenant, err error) {
	if err := checkName(name); err != nil {
		return nil, err
	}
	a.awaitLevel(ctx)
	a.founding.Lock()
	defer a.founding.Unlock()
	// Room for the ids of its members.
	id := 1 + rand.Uint64N(math.MaxInt64-math.MaxUint32)
	err = change(ctx, a.cfg.First, func(v *clusterstate.View) (*kvdpb.ChangeTenants, error) {
		switch {
		case v.Level() < version.Level4: // a sequencer of an older release could not say why
			return nil, refused("there can be tenants from level %d on, and the cluster is at level %d: `kvctl cluster versions` says why", version.Level4, v.Level())
		case v.Tenant(t.GetNumber()).GetClusterId() == id: // a try of unknown fate has applied
			return nil, nil
		case len(v.Tenants()) >= maxTenants:
			return nil, refused("there are %d tenants, the deleted ones included, and that is the most", maxTenants)
		}
		t = &kvdpb.Tenant{
			Number: v.LastTenant() + 1, Version: 1, ClusterId: id, Name: name, CreatedUnix: time.Now().Unix(), Limits: defaultLimits(), Level: uint32(v.Level()),
		}
		if err := shape(v, t); err != nil {
			return nil, err
		}
		t.Seats = a.cfg.plan(v).Founders(t.Number, !t.Restored)
		t.Founders = uint32(len(t.Seats))
		return put(t), nil
	})
	return t, err
}

func (a *Admin) awaitLevel(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, levelPatience)
	defer cancel()
	rises := func(v *clusterstate.View) bool {
		return v.Level() < version.Level4 && clusterstate.RaisesLevel(v.Settings)
	}
	for changed := a.cfg.First.Changed(); rises(a.cfg.First.View()) && ctx.Err() == nil; changed = a.cfg.First.Changed() {
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// settleNew is settle for a new tenant, which has a port where it would have no address otherwise.
func (a *Admin) settleNew(v *clusterstate.View, t *kvdpb.Tenant, s *kvdpb.TenantSettings) error {
	if flags := &a.cfg.Flags.Tenants; (s == nil || s.Port == nil) && flags.Domain == "" && flags.Ports() > 0 {
		if err := a.cfg.settle(v, t, &kvdpb.TenantSettings{Port: new(true)}); err != nil {
			return err
		}
	}
	return a.cfg.settle(v, t, s)
}

// done answers once the hosts have acted on a record, and a tenant that should serve does.
func (a *Admin) done(ctx context.Context, what string, t *kvdpb.Tenant) (*kvdpb.TenantResponse, error) {
	a.cfg.Logger.Info("a tenant was "+what, zap.String("tenant", t.Name), zap.Uint32("number", t.Number))
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	deadline, _ := ctx.Deadline()
	for {
		d := describe(a.cfg.First.View(), t, a.survey.ask(ctx, &kvdpb.SeatsReportRequest{Numbers: []uint32{t.Number}, Newest: true}))
		some := func(is func(*kvdpb.SeatReport) bool) bool {
			return slices.ContainsFunc(d.Seats, func(s *kvdpb.SeatStatus) bool { return is(s.Report) })
		}
		if t.State != kvdpb.Tenant_SERVING || some((*kvdpb.SeatReport).GetServing) {
			return &kvdpb.TenantResponse{Tenant: d.TenantStatus, Notes: a.cfg.notes(t)}, nil
		}
		if time.Until(deadline) < serveSpare || some(func(r *kvdpb.SeatReport) bool { return r.GetFailure() != "" }) {
			return nil, refused("tenant %s was %s, and does not serve yet: %s", t.Name, what, d.Trouble)
		}
		if !pause.For(ctx, seatAgain) {
			return nil, status.FromContextError(ctx.Err()).Err()
		}
	}
}

// alter changes one tenant, which find chooses once. Connections end if what lets them in changes.
func (a *Admin) alter(ctx context.Context, find func(*clusterstate.View) (*kvdpb.Tenant, error), edit func(*clusterstate.View, *kvdpb.Tenant) error) (next *kvdpb.Tenant, err error) {
	err = change(ctx, a.cfg.First, func(v *clusterstate.View) (*kvdpb.ChangeTenants, error) {
		t, err := find(v)
		if err != nil {
			return nil, err
		}
		if next != nil && next.Number != t.Number {
			return nil, status.Errorf(codes.Aborted, "kvd: another tenant has become %s meanwhile; nothing was changed", t.Name)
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

// serving finds the tenant that serves under a name.
func serving(name string) func(*clusterstate.View) (*kvdpb.Tenant, error) {
	return func(v *clusterstate.View) (*kvdpb.Tenant, error) {
		if t := v.TenantNamed(name); t != nil {
			return t, nil
		}
		return nil, notFound(name)
	}
}

func notFound(name string) error {
	return status.Errorf(codes.NotFound, "kvd: there is no tenant %.80q; `kvctl tenant list --deleted` shows all", name)
}

// resting are the tenants of a name that do not serve, the one that goes last first. A number other
// than 0 chooses one.
func resting(v *clusterstate.View, name string, number uint32) []*kvdpb.Tenant {
	all := slices.DeleteFunc(slices.Clone(v.Tenants()), func(t *kvdpb.Tenant) bool {
		return t.State == kvdpb.Tenant_SERVING || t.Name != name || (number != 0 && t.Number != number)
	})
	slices.Reverse(all)
	slices.SortStableFunc(all, func(a, b *kvdpb.Tenant) int { return int(b.PurgeUnix - a.PurgeUnix) })
	return all
}

// Change implements kvdpb.TenantAdminServer.
func (a *Admin) Change(ctx context.Context, req *kvdpb.TenantChangeRequest) (*kvdpb.TenantResponse, error) {
	t, err := a.alter(ctx, serving(req.Name), func(v *clusterstate.View, t *kvdpb.Tenant) error {
		if req.NewName != "" && req.NewName != t.Name {
			if err := free(v, req.NewName); err != nil {
				return err
			}
			t.Name = req.NewName
		}
		if err := a.cfg.settle(v, t, req.Settings); err != nil || req.Settings.GetClientCa() == nil {
			return err
		}
		return a.cfg.ownCA(v, t, 0)
	})
	if err != nil {
		return nil, err
	}
	return a.done(ctx, "changed", t)
}

// Delete implements kvdpb.TenantAdminServer.
func (a *Admin) Delete(ctx context.Context, req *kvdpb.TenantDeleteRequest) (*kvdpb.TenantResponse, error) {
	t, err := a.alter(ctx, serving(req.Name), func(_ *clusterstate.View, t *kvdpb.Tenant) error {
		markDeleted(t)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return a.done(ctx, "deleted", t)
}

func markDeleted(t *kvdpb.Tenant) {
	t.State, t.PurgeUnix = kvdpb.Tenant_DELETED, time.Now().Add(keptFor).Unix()
}

// Undelete implements kvdpb.TenantAdminServer.
func (a *Admin) Undelete(ctx context.Context, req *kvdpb.TenantUndeleteRequest) (*kvdpb.TenantResponse, error) {
	find := func(v *clusterstate.View) (*kvdpb.Tenant, error) {
		for _, t := range resting(v, req.Name, req.Number) {
			if t.State == kvdpb.Tenant_DELETED {
				return t, nil
			}
		}
		return nil, status.Errorf(codes.NotFound, "kvd: there is no deleted tenant %.80q; `kvctl tenant list --deleted` shows all", req.Name)
	}
	t, err := a.alter(ctx, find, func(v *clusterstate.View, t *kvdpb.Tenant) error {
		if req.NewName != "" {
			t.Name = req.NewName
		} else if v.TenantNamed(t.Name) != nil {
			return status.Errorf(codes.AlreadyExists, "kvd: another tenant is called %s by now: rename or delete that, or give this one another name by --as", t.Name)
		}
		if err := free(v, t.Name); err != nil {
			return err
		}
		t.State, t.PurgeUnix = kvdpb.Tenant_SERVING, 0
		if err := a.cfg.settle(v, t, req.Settings); err != nil {
			return err
		}
		return a.cfg.ownCA(v, t, 0)
	})
	if err != nil {
		return nil, err
	}
	return a.done(ctx, "undeleted", t)
}

// Purge implements kvdpb.TenantAdminServer.
func (a *Admin) Purge(ctx context.Context, req *kvdpb.TenantPurgeRequest) (*kvdpb.TenantResponse, error) {
	var t *kvdpb.Tenant
	err := change(ctx, a.cfg.First, func(v *clusterstate.View) (*kvdpb.ChangeTenants, error) {
		switch all := resting(v, req.Name, req.Number); {
		case len(all) > 1:
			return nil, invalid("%d tenants that do not serve are called %s: choose one by --number, which `kvctl tenant list --deleted` shows", len(all), req.Name)
		case len(all) == 1:
			t = all[0]
			return drop(t), nil
		case v.TenantNamed(req.Name) != nil && req.Number == 0:
			return nil, refused("tenant %s serves: only one that was deleted can be purged", req.Name)
		}
		return nil, notFound(req.Name)
	})
	if err != nil {
		return nil, err
	}
	return a.done(ctx, "purged", t)
}

// List implements kvdpb.TenantAdminServer.
func (a *Admin) List(ctx context.Context, req *kvdpb.TenantListRequest) (*kvdpb.TenantListResponse, error) {
	fresh, cancel := context.WithTimeout(ctx, newsPatience)
	defer cancel()
	_ = a.cfg.First.Barrier(fresh) // without a majority nothing is newer than what is known here
	resp := &kvdpb.TenantListResponse{}
	for _, d := range a.survey.list(ctx, func(t *kvdpb.Tenant) bool {
		return (req.Name == "" || t.Name == req.Name) && (req.Deleted || t.State != kvdpb.Tenant_DELETED)
	}, false) {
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
		return notFound(req.Name)
	}
	head := &kvdpb.SeatsCarryRequest{Number: t.Number, DoorVersion: t.DoorVersion, Grpc: true, Administrator: true, Address: remote.Of(stream.Context())}
	return serveCarried(stream, func(conn net.Conn) error { return a.door.lead(stream.Context(), head, conn) })
}
