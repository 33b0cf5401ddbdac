package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/feature/archive"
	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
)

// This file decides whether a rebuild from a backup replaces the data of a tenant that already
// exists in the cluster.

var errOtherData = errors.New("it exists, and has other data than the backup")

// tenantState describes a tenant that already exists in the cluster, for comparison with its
// backup.
type tenantState struct {
	config   *kvdpb.ArchiveConfig
	revision int64
	// restoredAt is the tenant's revision right after it was restored from the requested backup
	// state, or 0 if it shows no sign of such a restore.
	//
	// The value is inferred from the tenant's compaction revision, which a rebuild sets to the
	// backup's revision plus the bump in the tenant's record. A match does not prove that the
	// tenant has the backup's data, for two reasons:
	//   - `kvctl tenant restore` can produce the same revision from other data.
	//   - Users can change without a new revision.
	restoredAt int64
	// compacted is set if the tenant may have been restored from the requested backup state, but
	// was compacted again later. The compaction revision then no longer shows the restore, so
	// restoredAt is 0.
	//
	// compacted is set only if the backup's last revision was requested. If an earlier revision was
	// requested, the tenant might instead have been restored from a later revision in which keys
	// were only deleted.
	compacted bool
	// imported is set if the tenant has recorded that `backup restore --into-cluster` restored the
	// requested state into it.
	imported bool
	// unused is set if the tenant was created empty, has never had keys, users or roles, and has no
	// leases.
	unused bool
}

// compareTenant compares an existing tenant with its backup, and sets p.bump if the tenant's data
// must be replaced. It returns the tenant's current configuration.
func (r *Rebuild) compareTenant(ctx context.Context, p *tenantPlan) (*kvdpb.ArchiveConfig, error) {
	s, err := r.queryTenant(ctx, p)
	if err != nil && r.Replace && p.existing.Trouble == "" {
		s, err = r.queryTenant(ctx, p) // retry once before treating the tenant as unreachable
	}
	unreachable := err != nil && r.Replace && ctx.Err() == nil
	if unreachable {
		p.warn(fmt.Sprintf("the existing tenant did not respond, so check that its own backup, if any, continues: %v", err))
		s, err = r.lastKnownState(ctx, p)
	}
	if err != nil {
		return nil, err
	}
	replace := unreachable || r.Replace && (p.named || s.revision != s.restoredAt) || s.unused
	if !replace {
		p.changed, err = r.findChange(ctx, p, s)
		replace = r.Replace && (p.changed != "" || errors.Is(err, errOtherData))
	}
	if replace {
		// Bump the restored revision above the tenant's current one, so that clients that have seen
		// later revisions are forced to list their keys again.
		ahead := max(s.revision-p.wanted.Revision, 0)
		p.bump = uint64(max(ahead+tenantclient.RestoreBump, backup.BumpFor(p.wanted.Revision)))
		p.changed, err = "", nil
	}
	if errors.Is(err, errOtherData) {
		// Advise --only together with --replace. On its own, --replace would also discard what
		// clients have written to other tenants.
		advice := "add --replace"
		if !p.named {
			advice = fmt.Sprintf("repeat the command with --except %s, or replace the tenant by adding --only %[1]s --replace", p.record.Name)
		}
		err = fmt.Errorf("%w: %s, which keeps that data for seven days", err, advice)
	}
	// An earlier run of the rebuild may have restored this tenant, and clients may have written to
	// it since. That is an error only if the tenant was named with --only. In a full rebuild it is
	// a warning, because an error would keep the rebuild from restarting the cluster's backup.
	if p.changed != "" && !p.named {
		p.warn(p.changed + "; its data was kept. To go back, use --only with --replace")
	}
	return s.config, err
}

// findChange compares an existing tenant's data with the backup, and returns "" if they match. If
// the tenant was restored from that backup state and has changed since, it returns a description of
// the change. In all other cases, it returns errOtherData.
func (r *Rebuild) findChange(ctx context.Context, p *tenantPlan, s tenantState) (string, error) {
	if s.imported {
		if s.revision > s.restoredAt {
			return "its keys have changed since it was restored", nil
		}
		p.warn("it was restored with --into-cluster, so its data was not compared again")
		return "", nil
	}
	if s.restoredAt == 0 && s.revision != p.wanted.Revision {
		switch {
		case p.predecessor != nil:
			return "its keys have changed since it was restored", nil
		case s.compacted && !p.named:
			return "it has been compacted since it was restored, so it was not compared with the backup", nil
		}
		return "", errOtherData
	}
	var want summary
	if err := r.withSnapshot(ctx, p, func(path string, _ archive.Restored) error { return want.read(ctx, path) }); err != nil {
		return "", err
	}
	var have summary
	revision, what := cmp.Or(s.restoredAt, s.revision), ""
	err := r.Fleet.In(ctx, p.record.Name, func(ctx context.Context, conn tenantclient.Conn) error { return have.query(ctx, conn, revision) })
	switch {
	case err != nil:
		return "", err
	case cmp.Or(have.keys, router.EmptySum) != cmp.Or(want.keys, router.EmptySum):
		return "", errOtherData
	case s.revision > revision:
		what = "keys"
	case have.authEnabled != want.authEnabled || max(have.authRevision, 1) != max(want.authRevision, 1):
		what = "users or roles"
	case !maps.Equal(have.leases, want.leases):
		what = "leases"
	default:
		return "", nil
	}
	if s.restoredAt == 0 && p.predecessor == nil {
		return "", errOtherData
	}
	return "its " + what + " have changed since it was restored", nil
}

func (r *Rebuild) queryTenant(ctx context.Context, p *tenantPlan) (s tenantState, err error) {
	err = r.Fleet.In(ctx, p.record.Name, func(ctx context.Context, conn tenantclient.Conn) (err error) {
		read := func(revision int64) (current int64, compacted bool, err error) {
			resp, err := etcdserverpb.NewKVClient(conn).Range(ctx, &etcdserverpb.RangeRequest{Key: []byte{0}, Revision: revision, CountOnly: true})
			if errors.Is(rpctypes.Error(err), rpctypes.ErrCompacted) {
				return 0, true, nil
			}
			return resp.GetHeader().GetRevision(), false, err
		}
		s.revision, _, err = read(0)
		if err == nil && !p.existing.Tenant.Restored && s.revision <= 1 {
			var have summary
			err = have.query(ctx, conn, 0)
			s.unused = have.authRevision <= 1 && len(have.leases) == 0
		}
		ahead := s.revision - p.wanted.Revision
		if err == nil && !p.existing.Tenant.Restored && !s.unused && ahead >= 0 {
			// After an error, the tenant is compared like any other.
			now, _ := kvdpb.NewStandbyAdminClient(conn).Status(ctx, &kvdpb.StandbyStatusRequest{})
			if done := now.GetRestored(); done.GetRevision() == p.wanted.Revision && done.GetRestore().GetTimeline() == p.wanted.Catalog.Timeline.String() {
				s.imported, s.restoredAt = true, done.Revision+done.Bump
			}
		}
		// Rebuilds below level 11 recorded no bump, and used RestoreBump for a missing tenant.
		start := p.wanted.Revision + cmp.Or(int64(p.existing.Tenant.RestoreBump), tenantclient.RestoreBump)
		if err != nil || !p.existing.Tenant.Restored || s.revision < start {
			return err
		}
		_, gone, err := read(start)
		_, goneBefore, errBefore := read(start - 1)
		switch err = cmp.Or(err, errBefore); {
		case err != nil:
		case !gone && goneBefore:
			s.restoredAt = start
		case gone && !p.named && p.wanted.Revision >= p.wanted.Catalog.Last() && s.revision-start < tenantclient.RestoreBump/2:
			// A restore would have raised the revision directly from the backup's revision to the
			// value of "start". Check that no key was modified at a revision in that skipped range.
			// Such a key would show that the tenant was not restored from the requested state.
			resp, err := etcdserverpb.NewKVClient(conn).Range(ctx, &etcdserverpb.RangeRequest{
				Key: []byte{0}, RangeEnd: []byte{0}, MinModRevision: p.wanted.Revision + 1, MaxModRevision: start, Limit: 1, KeysOnly: true,
			})
			s.compacted = len(resp.GetKvs()) == 0
			return err
		}
		return err
	})
	if err == nil {
		s.config, err = readConfig(ctx, r.Fleet, p.record.Name)
	}
	return s, err
}

// lastKnownState returns the last known revision and configuration of a tenant that does not
// respond, from the host cluster's status and from the backup.
func (r *Rebuild) lastKnownState(ctx context.Context, p *tenantPlan) (tenantState, error) {
	s := tenantState{revision: p.existing.Revision}
	namesakes, err := r.from.Tenants(ctx, p.record.Name)
	for _, t := range namesakes {
		for _, c := range t.Timelines {
			s.revision = max(s.revision, c.Last())
		}
		if t.ClusterID == p.existing.Tenant.ClusterId {
			s.config, _ = t.configAt(ctx, time.Time{}) // ignore the error: the caller has already warned about the tenant's backup
		}
	}
	return s, err
}

// summary is a fingerprint of the keys, auth state and leases in a snapshot file or a running
// tenant. It is used to compare the two.
type summary struct {
	// keys is the hash that HashKV computes.
	keys         uint32
	authEnabled  bool
	authRevision uint64
	leases       map[int64]bool
}

// query summarizes a tenant's keys at a revision, and its present users and leases.
func (s *summary) query(ctx context.Context, conn tenantclient.Conn, revision int64) error {
	hash, err := etcdserverpb.NewMaintenanceClient(conn).HashKV(ctx, &etcdserverpb.HashKVRequest{Revision: revision})
	if err != nil {
		return err
	}
	auth, err := etcdserverpb.NewAuthClient(conn).AuthStatus(ctx, &etcdserverpb.AuthStatusRequest{})
	if err != nil {
		return err
	}
	*s = summary{hash.Hash, auth.Enabled, auth.AuthRevision, map[int64]bool{}}
	leases, err := etcdserverpb.NewLeaseClient(conn).LeaseLeases(ctx, &etcdserverpb.LeaseLeasesRequest{}, grpc.MaxCallRecvMsgSize(math.MaxInt32))
	for _, l := range leases.GetLeases() {
		s.leases[l.ID] = true
	}
	return err
}

// read summarizes a snapshot file.
func (s *summary) read(ctx context.Context, path string) error {
	file, err := etcdfile.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	contents, err := file.Contents(ctx)
	if err != nil {
		return err
	}
	*s = summary{0, contents.Auth.Enabled, contents.Auth.Revision, map[int64]bool{}}
	if err := file.Leases(ctx, func(l etcdfile.Lease) error {
		s.leases[l.ID] = true
		return nil
	}); err != nil {
		return err
	}
	sums := etcdfile.NewKeyMap[uint32]()
	return file.Rows(ctx, func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		old, _ := sums.Get(kv.Key)
		own := uint32(0)
		if !rev.Tombstone && len(kv.Key) > 0 {
			own = mvcc.StateSum(&mvcc.Version{
				Key: keyspace.AppendUser(nil, kv.Key), Value: kv.Value, Revision: rev.Main, Create: kv.Create, Version: kv.Version, Lease: kv.Lease,
			})
		}
		sums.Set(kv.Key, own)
		s.keys += own - old
		return nil
	})
}
