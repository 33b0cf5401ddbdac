package simulation

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	backupclient "github.com/kvd-io/kvd/feature/archive/client"
	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/internal/whole"
)

const (
	maxTenants = 3
	// ownTarget is the backup URL for tenants that have their own backup, separate from the host
	// cluster's.
	ownTarget = "file://" + whole.SharedDir + "/own"
)

var tenantNames = []string{"a", "b", "c", "d"}

// alreadyDone lists the errors that a retried request returns if its first attempt has taken
// effect.
var alreadyDone = []error{
	rpctypes.ErrLeaseExist, rpctypes.ErrLeaseNotFound, rpctypes.ErrUserAlreadyExist, rpctypes.ErrUserNotFound, rpctypes.ErrRoleAlreadyExist,
}

func (r *rebuildRound) next() int {
	r.serial++
	return r.serial
}

// apply repeats a request until it is acknowledged, and then records its effect in s, the test's
// model of the expected state.
func (r *rebuildRound) apply(s *storeModel, effect state, request func(context.Context, tenantclient.Conn) error) {
	r.Note("OPERATION in %s: %q", s, effect)
	began, repeated := time.Now(), false
	r.until(recoveryTimeout, "changing "+s.String(), func(ctx context.Context) error {
		err := r.fleet().In(ctx, s.name, func(ctx context.Context, conn tenantclient.Conn) error {
			err := request(ctx, conn)
			if repeated && (slices.Contains(alreadyDone, rpctypes.Error(err)) || status.Code(err) == codes.NotFound) {
				return nil
			}
			return err
		})
		repeated = true
		return err
	})
	s.set(began, effect)
}

// writeKeys puts or deletes two keys in one transaction.
func (r *rebuildRound) writeKeys() {
	s, txn := pick(r.rng, r.stores()), &pb.TxnRequest{}
	now := s.current()
	keys := now[keysEntry]
	for _, key := range []string{fmt.Sprint("a", r.rng.IntN(3)), fmt.Sprint("z", r.rng.IntN(3))} {
		keys = editList(keys, key+"=")
		if r.rng.IntN(4) == 0 {
			remove := &pb.DeleteRangeRequest{Key: []byte(key)}
			txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: remove}})
			continue
		}
		put := &pb.PutRequest{Key: []byte(key), Value: fmt.Append(nil, r.next())}
		put.Lease, _ = strconv.ParseInt(pick(r.rng, append(now.named(leasePrefix), "0")), 10, 64)
		txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
		keys = editList(keys, "", describeKey(key, string(put.Value), put.Lease))
	}
	r.apply(s, state{keysEntry: keys}, func(ctx context.Context, conn tenantclient.Conn) error {
		return errorOf(pb.NewKVClient(conn).Txn(ctx, txn))
	})
}

func errorOf[T any](_ T, err error) error { return err }

// changeLeases either grants a lease that does not expire during the simulation, or revokes an
// existing lease.
func (r *rebuildRound) changeLeases() {
	s := pick(r.rng, r.stores())
	now := s.current()
	if leases := now.named(leasePrefix); len(leases) > 0 && r.rng.IntN(2) == 0 {
		id, _ := strconv.ParseInt(pick(r.rng, leases), 10, 64)
		effect := state{fmt.Sprint(leasePrefix, id): "", keysEntry: editList(now[keysEntry], describeLease(id))}
		r.apply(s, effect, func(ctx context.Context, conn tenantclient.Conn) error {
			return errorOf(pb.NewLeaseClient(conn).LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: id}))
		})
		return
	}
	req := &pb.LeaseGrantRequest{ID: int64(r.next()), TTL: 10000 + r.rng.Int64N(1000)}
	r.apply(s, state{fmt.Sprint(leasePrefix, req.ID): fmt.Sprint(req.TTL)}, func(ctx context.Context, conn tenantclient.Conn) error {
		return errorOf(pb.NewLeaseClient(conn).LeaseGrant(ctx, req))
	})
}

// changeUsers adds a user with a role, or deletes one. Adding root to a tenant enables
// authentication.
func (r *rebuildRound) changeUsers() {
	s, name := pick(r.rng, r.stores()), pick(r.rng, []string{"root", "alice", "bob"})
	edit := func(remove string, add []string, request func(context.Context, pb.AuthClient) error) {
		effect := state{usersEntry: editList(s.current()[usersEntry], remove, add...)}
		r.apply(s, effect, func(ctx context.Context, conn tenantclient.Conn) error { return request(ctx, pb.NewAuthClient(conn)) })
	}
	add := func(item string, request func(context.Context, pb.AuthClient) error) {
		if !slices.Contains(strings.Split(s.current()[usersEntry], ","), item) {
			edit("", []string{item}, request)
		}
	}
	if name != "root" && strings.Contains(s.current()[usersEntry], "user "+name) {
		edit("user "+name, nil, func(ctx context.Context, auth pb.AuthClient) error {
			return errorOf(auth.UserDelete(ctx, &pb.AuthUserDeleteRequest{Name: name}))
		})
		return
	}
	add("role "+name, func(ctx context.Context, auth pb.AuthClient) error {
		return errorOf(auth.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: name}))
	})
	add("user "+name, func(ctx context.Context, auth pb.AuthClient) error {
		return errorOf(auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: name, Password: "secret of " + name}))
	})
	add("user "+name+" has "+name, func(ctx context.Context, auth pb.AuthClient) error {
		return errorOf(auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: name, Role: name}))
	})
	if name == "root" && s != r.host {
		add("enabled", func(ctx context.Context, auth pb.AuthClient) error {
			return errorOf(auth.AuthEnable(ctx, &pb.AuthEnableRequest{}))
		})
	}
}

// changeConfig changes a setting or a rate limit, or gives a tenant a backup of its own.
func (r *rebuildRound) changeConfig() {
	s := pick(r.rng, r.stores())
	if r.rng.IntN(2) == 0 {
		req := &kvdpb.LimitSetRequest{Name: pick(r.rng, []string{"x", "y"}), Writes: new(uint64(r.next()))}
		req.Prefix = []byte("limited/" + req.Name)
		r.apply(s, state{limitPrefix + req.Name: fmt.Sprint(*req.Writes)}, func(ctx context.Context, conn tenantclient.Conn) error {
			return errorOf(kvdpb.NewShardAdminClient(conn).SetLimit(ctx, req))
		})
		return
	}
	req := pick(r.rng, []*kvdpb.ChangeSettingRequest{
		{Name: "history-seconds", Value: "0"},
		{Name: "history-seconds", Value: fmt.Sprint(r.next())},
		{Name: "history-seconds", Reset_: true},
	})
	if s != r.host && r.rng.IntN(3) == 0 {
		req = &kvdpb.ChangeSettingRequest{Name: "backup-target", Value: ownTarget}
	}
	r.apply(s, state{settingPrefix + req.Name: req.Value}, func(ctx context.Context, conn tenantclient.Conn) error {
		return errorOf(kvdpb.NewShardAdminClient(conn).ChangeSetting(ctx, req))
	})
}

// compactStore compacts the host cluster or a random tenant. It ignores errors, because a physical
// compaction is rejected until the backup has stored the history that it would discard.
func (r *rebuildRound) compactStore() {
	s, physical := pick(r.rng, r.stores()), r.rng.IntN(2) == 0
	err := r.fleet().In(context.Background(), s.name, func(ctx context.Context, conn tenantclient.Conn) error {
		now, err := pb.NewKVClient(conn).Txn(ctx, &pb.TxnRequest{})
		if err != nil {
			return err
		}
		return errorOf(pb.NewKVClient(conn).Compact(ctx, &pb.CompactionRequest{Revision: now.Header.Revision, Physical: physical}))
	})
	r.Note("OPERATION compacted %s, physical %t: %v", s, physical, err)
	r.compacted = true
}

func tenantsServe(ctx context.Context, via *member) error {
	fleet := tenantclient.New(via.cli.ActiveConnection(), callTimeout)
	tenants, _, err := fleet.List(ctx)
	for _, t := range tenants {
		if slices.ContainsFunc(t.Seats, func(s *kvdpb.SeatStatus) bool { return !s.Report.GetServing() }) {
			return fmt.Errorf("tenant %s: %s", t.Tenant.Name, t.Trouble)
		}
		err = errors.Join(err, fleet.In(ctx, t.Tenant.Name, func(ctx context.Context, conn tenantclient.Conn) error {
			return errorOf(pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("a")}))
		}))
	}
	return errors.Join(err, errorOf(via.cli.Get(ctx, "a")))
}

// freeName returns a name that no active tenant has. A deleted tenant may have had that name.
func (r *rebuildRound) freeName() string {
	return pick(r.rng, slices.DeleteFunc(slices.Clone(tenantNames), func(name string) bool {
		return slices.ContainsFunc(r.tenants, func(t *storeModel) bool { return t.name == name })
	}))
}

// administer restarts any crashed members, and sends one tenant administration request, which must
// succeed. It returns the time at which the request was sent.
func (r *rebuildRound) administer(what string, request func(context.Context, kvdpb.TenantAdminClient) error) time.Time {
	r.revive()
	r.Note("OPERATION %s", what)
	began := time.Now()
	r.must(what, within(recoveryTimeout, func(ctx context.Context) error { return request(ctx, r.fleet().Admin()) }))
	return began
}

func (r *rebuildRound) addTenant(t *storeModel, began time.Time) {
	r.tenants, r.byID[t.id] = append(r.tenants, t), t
	r.host.set(began, state{tenantPrefix + t.name: t.record()})
}

func (r *rebuildRound) dropTenant(t *storeModel) {
	r.tenants = slices.DeleteFunc(r.tenants, func(other *storeModel) bool { return other == t })
}

func (r *rebuildRound) createTenant() {
	if len(r.tenants) == maxTenants {
		return
	}
	t := &storeModel{name: r.freeName(), watches: uint64(1000 + r.next()), changes: map[string][]change{}}
	r.addTenant(t, r.administer("create "+t.String(), func(ctx context.Context, admin kvdpb.TenantAdminClient) error {
		resp, err := admin.Create(ctx, &kvdpb.TenantCreateRequest{Name: t.name, Settings: &kvdpb.TenantSettings{Watches: &t.watches}})
		t.id, t.port = resp.GetTenant().GetTenant().GetClusterId(), resp.GetTenant().GetPortNumber()
		return err
	}))
	r.Counts["tenants created"]++
}

// changeTenant changes a random tenant's watch limit, and sometimes renames the tenant.
func (r *rebuildRound) changeTenant() {
	t := pick(r.rng, r.tenants)
	req := &kvdpb.TenantChangeRequest{Name: t.name, NewName: t.name, Settings: &kvdpb.TenantSettings{Watches: new(uint64(1000 + r.next()))}}
	if r.rng.IntN(3) == 0 {
		req.NewName, r.paused = r.freeName(), true
	}
	began := r.administer(fmt.Sprintf("change %s, to be named %s", t, req.NewName), func(ctx context.Context, admin kvdpb.TenantAdminClient) error {
		return errorOf(admin.Change(ctx, req))
	})
	// Renaming a tenant restarts its backup writer, which then loses the lease changes that it has
	// not stored yet.
	if req.NewName != t.name && r.writerMayFail(began) {
		r.unobserved = append(r.unobserved, period{r.unstoredSince(began), time.Now().Add(observerDelay)})
	}
	effect := state{tenantPrefix + t.name: ""}
	t.name, t.watches = req.NewName, *req.Settings.Watches
	effect[tenantPrefix+t.name] = t.record()
	r.host.set(began, effect)
}

// deleteTenant deletes a random tenant, unless only one is left. Half of the time, it also purges
// that tenant.
func (r *rebuildRound) deleteTenant() {
	if len(r.tenants) == 1 {
		return
	}
	t, number := pick(r.rng, r.tenants), uint32(0)
	r.host.set(r.administer("delete "+t.String(), func(ctx context.Context, admin kvdpb.TenantAdminClient) error {
		resp, err := admin.Delete(ctx, &kvdpb.TenantDeleteRequest{Name: t.name})
		number = resp.GetTenant().GetTenant().GetNumber()
		return err
	}), state{tenantPrefix + t.name: ""})
	r.dropTenant(t)
	t.number = number
	if r.rng.IntN(2) == 0 {
		r.deleted = append(r.deleted, t)
	} else {
		r.purge(t.name, number)
	}
	r.Counts["tenants deleted"]++
}

func (r *rebuildRound) purge(name string, number uint32) {
	r.administer("purge tenant "+name, func(ctx context.Context, admin kvdpb.TenantAdminClient) error {
		return errorOf(admin.Purge(ctx, &kvdpb.TenantPurgeRequest{Name: name, Number: number}))
	})
}

func (r *rebuildRound) undeleteTenant() {
	if len(r.deleted) == 0 || len(r.tenants) == maxTenants {
		return
	}
	t := r.deleted[0]
	req := &kvdpb.TenantUndeleteRequest{Name: t.name, Number: t.number, NewName: r.freeName()}
	r.deleted, r.paused, t.name = r.deleted[1:], true, req.NewName
	r.addTenant(t, r.administer("undelete "+t.String(), func(ctx context.Context, admin kvdpb.TenantAdminClient) error {
		return errorOf(admin.Undelete(ctx, req))
	}))
}

// tenantSnapshot is a tenant's snapshot file, together with the keys, leases and users that the
// file must contain.
type tenantSnapshot struct {
	file []byte
	data state
}

func (r *rebuildRound) saveTenant(t *storeModel) {
	r.saved = &tenantSnapshot{data: t.current()}
	r.must("saving "+t.String(), r.fleet().In(context.Background(), t.name, func(ctx context.Context, conn tenantclient.Conn) error {
		stream, err := pb.NewMaintenanceClient(conn).Snapshot(ctx, &pb.SnapshotRequest{})
		if err != nil {
			return err
		}
		return receiveAll(stream.Recv, func(part *pb.SnapshotResponse) { r.saved.file = append(r.saved.file, part.Blob...) })
	}))
}

// restoreTenant saves a snapshot of a tenant, or replaces a tenant's data with the saved snapshot
// as "kvctl tenant restore" does.
func (r *rebuildRound) restoreTenant() {
	r.revive()
	old := pick(r.rng, r.tenants)
	if r.saved == nil {
		r.saveTenant(old)
		return
	}
	r.Note("OPERATION restore %s: %q", old, r.saved.data)
	began, resp := time.Now(), &kvdpb.TenantResponse{}
	r.must("tenant restore", r.invoke(&interruption{}, func(ctx context.Context, v invocation) error {
		file := v.tempDir + "/tenant.db"
		return backupclient.KeepingConfig(ctx, v.fleet, old.name, v.say, func() (err error) {
			if err = os.WriteFile(file, r.saved.file, 0o600); err == nil {
				req := &kvdpb.TenantRestoreRequest{Name: old.name, Replace: true, BumpRevision: tenantclient.RestoreBump}
				resp, err = tenantclient.Upload(ctx, v.fleet.Admin(), req, file, v.tempDir)
			}
			return err
		})
	}))
	t := &storeModel{name: old.name, id: resp.Tenant.Tenant.ClusterId, port: old.port, watches: old.watches, changes: map[string][]change{}}
	for entry, value := range r.saved.data {
		if !isConfig(entry) {
			t.changes[entry] = []change{{value: value}} // the zero time means that the value exists from the tenant's creation
		}
	}
	for entry, value := range old.current() {
		if isConfig(entry) {
			t.set(began, state{entry: value})
		}
	}
	r.dropTenant(old)
	r.addTenant(t, began)
	r.saved = nil
	r.purge(old.name, resp.Replaced.Number)
	r.Counts["tenants restored"]++
}
