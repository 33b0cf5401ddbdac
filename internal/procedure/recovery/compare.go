package recovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/backup/archive"
	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/internal/procedure/provision"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
)

// This file decides whether a rebuild replaces the data of a tenant that exists.

var errOtherData = errors.New("it exists, and has other data than the backup: replace it with --replace, which keeps that data for seven days")

// tenantState is what an existing tenant reports.
type tenantState struct {
	config   *kvdpb.ArchiveConfig
	revision int64
	// restoredAt is the revision at which it seems to have been restored from the wanted state, or
	// 0. A restore compacts a tenant at the backup's revision plus a multiple of
	// provision.RestoreBump. That is no proof: `tenant restore` bumps from the revision that it
	// replaces, and users change without a revision.
	restoredAt int64
}

// compareTenant sets p.bump if the data is to be replaced, and returns the tenant's configuration.
func (r *Rebuild) compareTenant(ctx context.Context, p *tenantPlan) (*kvdpb.ArchiveConfig, error) {
	s, err := r.queryTenant(ctx, p)
	if err != nil && r.Replace && p.existing.Trouble == "" {
		s, err = r.queryTenant(ctx, p) // one lost request does not make a healthy tenant unreachable
	}
	if err != nil && r.Replace && ctx.Err() == nil {
		p.warn(fmt.Sprintf("the existing tenant did not respond, so check that its own backup, if any, continues: %v", err))
		s, err = r.lastKnownState(ctx, p)
	}
	if err != nil {
		return nil, err
	}
	switch restored := p.existing.Tenant.Restored; {
	case s.restoredAt > 0 && !p.named && (!r.Replace || s.revision == s.restoredAt):
	case r.Replace || !restored && s.revision <= 1:
		// Clients that have seen later revisions have to list their keys again.
		ahead := max(s.revision-p.wanted.Revision, 0)
		p.bump = uint64((ahead+provision.RestoreBump/2)/provision.RestoreBump+1) * provision.RestoreBump
	case p.named && (s.restoredAt > 0 || s.revision == p.wanted.Revision):
		err = r.compareContent(ctx, p, s)
	case restored && !p.named:
		p.warn("it was restored from another state, or has been compacted since; its data was kept. To replace it, use --only with --replace")
	default:
		err = errOtherData
	}
	return s.config, err
}

func (r *Rebuild) queryTenant(ctx context.Context, p *tenantPlan) (s tenantState, err error) {
	err = r.Fleet.In(ctx, p.record.Name, func(ctx context.Context, conn provision.Conn) (err error) {
		read := func(revision int64) (current int64, compacted bool, err error) {
			resp, err := etcdserverpb.NewKVClient(conn).Range(ctx, &etcdserverpb.RangeRequest{Key: []byte{0}, Revision: revision, CountOnly: true})
			if errors.Is(rpctypes.Error(err), rpctypes.ErrCompacted) {
				return 0, true, nil
			}
			return resp.GetHeader().GetRevision(), false, err
		}
		s.revision, _, err = read(0)
		ahead := s.revision - p.wanted.Revision
		if err != nil || !p.existing.Tenant.Restored || ahead < provision.RestoreBump {
			return err
		}
		start := s.revision - ahead%provision.RestoreBump
		_, gone, err := read(start)
		_, goneBefore, errBefore := read(start - 1)
		if !gone && goneBefore {
			s.restoredAt = start
		}
		return cmp.Or(err, errBefore)
	})
	if err == nil {
		s.config, err = readConfig(ctx, r.Fleet, p.record.Name)
	}
	return s, err
}

// lastKnownState returns what the hosts and the backup know about a tenant that does not respond.
func (r *Rebuild) lastKnownState(ctx context.Context, p *tenantPlan) (tenantState, error) {
	s := tenantState{revision: p.existing.Revision}
	namesakes, err := r.from.Tenants(ctx, p.record.Name)
	for _, t := range namesakes {
		for _, c := range t.Lines {
			s.revision = max(s.revision, c.Last())
		}
		if t.ClusterID == p.existing.Tenant.ClusterId {
			s.config, _ = t.configAt(ctx, time.Time{}) // the warning covers a configuration that cannot be read
		}
	}
	return s, err
}

// compareContent fails unless the tenant has the keys and users of the backup, or had those keys
// when it was restored.
func (r *Rebuild) compareContent(ctx context.Context, p *tenantPlan, s tenantState) error {
	sum, auth, err := r.summarize(ctx, p.wanted)
	if err != nil {
		return err
	}
	revision := cmp.Or(s.restoredAt, s.revision)
	return r.Fleet.In(ctx, p.record.Name, func(ctx context.Context, conn provision.Conn) error {
		hash, err := etcdserverpb.NewMaintenanceClient(conn).HashKV(ctx, &etcdserverpb.HashKVRequest{Revision: revision})
		if err != nil {
			return err
		}
		users, err := etcdserverpb.NewAuthClient(conn).AuthStatus(ctx, &etcdserverpb.AuthStatusRequest{})
		switch {
		case err != nil:
			return err
		case cmp.Or(hash.Hash, router.EmptySum) != cmp.Or(sum, router.EmptySum):
			return errOtherData
		case s.revision > revision:
			p.warn("it was written to after it was restored; use --replace to go back")
		case users.Enabled != auth.Enabled || max(users.AuthRevision, 1) != max(auth.Revision, 1):
			return errOtherData
		}
		return nil
	})
}

// summarize returns the hash of a state's keys, as HashKV computes it, and its users and roles.
func (r *Rebuild) summarize(ctx context.Context, wanted archive.Wanted) (sum uint32, _ *etcdfile.Auth, _ error) {
	dir, err := os.MkdirTemp(r.TempDir, "kvctl-")
	if err != nil {
		return 0, nil, err
	}
	defer os.RemoveAll(dir)
	path := filepath.Join(dir, "tenant.db")
	if _, err := archive.Restore(ctx, archive.Restoring{Wanted: wanted, Output: path}); err != nil {
		return 0, nil, err
	}
	file, err := etcdfile.Open(path)
	if err != nil {
		return 0, nil, err
	}
	defer file.Close()
	contents, err := file.Contents(ctx)
	if err != nil {
		return 0, nil, err
	}
	sums := etcdfile.NewKeyMap[uint32]()
	err = file.Rows(ctx, func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		old, _ := sums.Get(kv.Key)
		own := uint32(0)
		if !rev.Tombstone && len(kv.Key) > 0 {
			own = mvcc.StateSum(&mvcc.Version{
				Key: keyspace.AppendUser(nil, kv.Key), Value: kv.Value, Revision: rev.Main, Create: kv.Create, Version: kv.Version, Lease: kv.Lease,
			})
		}
		sums.Set(kv.Key, own)
		sum += own - old
		return nil
	})
	return sum, &contents.Auth, err
}
