package archiver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// memberTimeout limits a request to a member's archiver. pollEvery is the pause between
	// requests.
	memberTimeout = 15 * time.Second
	pollEvery     = 250 * time.Millisecond
	// snapshotGrace is how long Snapshot ignores errors that the member that writes the backup
	// reports. Such an error may be outdated, because that member keeps reporting it until it has
	// stored another file.
	snapshotGrace = 15 * time.Second
	// recordTimeout limits each of the two waits that follow a snapshot: for this cluster's backup
	// log to be stored, and then for the host cluster's backup log.
	recordTimeout = time.Minute
)

// admin implements kvdpb.BackupAdminServer.
type admin struct {
	kvdpb.UnimplementedBackupAdminServer
	*Backups
}

func refused(format string, args ...any) error {
	return status.Errorf(codes.FailedPrecondition, "kvd: "+format, args...)
}

// begin checks the caller's permission and brings this member's view of the cluster state up to
// date. In a tenant, only an administrator of the host cluster is allowed, because the tenant's own
// users must not reach the hosts' storage.
func (a admin) begin(ctx context.Context) error {
	if a.c.Tenant != nil && !reqctx.IsAdministrator(ctx) {
		return status.Error(codes.PermissionDenied,
			"kvd: in a tenant, only an administrator of the host cluster can control the backup, using kvctl --tenant")
	}
	return a.c.Placement.Barrier(ctx)
}

// Change implements kvdpb.BackupAdminServer.
func (a admin) Change(ctx context.Context, req *kvdpb.BackupChangeRequest) (*kvdpb.BackupChangeResponse, error) {
	resp := &kvdpb.BackupChangeResponse{}
	for checked := req.SkipCheck; ; checked = true {
		if err := a.begin(ctx); err != nil {
			return nil, err
		}
		v := a.c.Placement.View()
		next := changedSettings(v.Settings, req)
		if proto.Equal(next, v.Settings) {
			return resp, nil
		}
		if err := clusterstate.CheckSettings(next); err != nil {
			return nil, status.Errorf(codes.InvalidArgument, "kvd: %v", err)
		}
		change := &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_SetClusterSettings{
			SetClusterSettings: &kvdpb.SetClusterSettings{Settings: next, Version: v.SettingsVersion},
		}}
		err := clusterstate.CheckProposal(v, change)
		if err == nil && !checked && next.GetBackupTarget() != v.Settings.GetBackupTarget() {
			resp.Warnings, err = a.checkTarget(ctx, next)
		}
		if err != nil {
			return nil, refused("nothing was changed: %v", err)
		}
		// If a concurrent change of the settings comes first, the update is rejected as stale, and
		// the next iteration tries again with the new settings.
		_, err = a.c.Placement.Update(ctx, change)
		if rejected, ok := errors.AsType[*placement.RejectedError](err); ok && rejected.Rejection != kvdpb.PlacementResult_STALE {
			return nil, refused("%s", rejected.Reason)
		} else if !ok {
			if err == nil {
				err = a.c.Placement.Barrier(ctx)
			}
			return resp, err
		}
	}
}

func changedSettings(s *kvdpb.ClusterSettings, req *kvdpb.BackupChangeRequest) *kvdpb.ClusterSettings {
	next := proto.CloneOf(s)
	if req.Target != "" {
		next.BackupTarget = &req.Target
	}
	next.BackupEncryptTo = cmp.Or(req.EncryptTo, next.BackupEncryptTo)
	next.BackupKeepDays = cmp.Or(req.KeepDays, next.BackupKeepDays)
	next.BackupTenants = cmp.Or(req.Tenants, next.BackupTenants)
	return next
}

// checkTarget fails if no member can write to the target, and warns about each member that cannot.
func (a admin) checkTarget(ctx context.Context, s *kvdpb.ClusterSettings) (warnings []string, err error) {
	usable := false
	for _, r := range a.queryAll(ctx, &kvdpb.ArchiverReportRequest{CheckTarget: s.GetBackupTarget(), CheckUndecided: s.BackupEncryptTo == nil}) {
		switch {
		case r.err != nil:
			warnings = append(warnings, fmt.Sprintf("%s could not check the target: %s", r.member, status.Convert(r.err).Message()))
		case r.ArchiverReport == nil: // a learner, or a member that is down
		case r.Error != "":
			warnings = append(warnings, fmt.Sprintf("%s cannot write the backup: %s", r.member, r.Error))
		default:
			usable = true
		}
	}
	if !usable {
		return nil, errors.New(strings.Join(warnings, "; "))
	}
	return warnings, nil
}

// Flush implements kvdpb.BackupAdminServer.
func (a admin) Flush(ctx context.Context, req *kvdpb.BackupFlushRequest) (*kvdpb.BackupFlushResponse, error) {
	if err := a.begin(ctx); err != nil {
		return nil, err
	}
	r, err := a.flush(ctx, req.Included, 0)
	return &kvdpb.BackupFlushResponse{Revision: r.GetRevision()}, err
}

// flush waits until the current state can be restored from the backup.
func (a admin) flush(ctx context.Context, included bool, grace time.Duration) (*kvdpb.ArchiverReport, error) {
	return a.awaitWriter(ctx, &kvdpb.ArchiverReportRequest{Included: included, Flush: true}, grace,
		func(r *kvdpb.ArchiverReport) bool { return r.Flushed && r.BaseRevision > 0 })
}

// FlushForTenant waits until the host cluster's backup has stored all pending changes. Unlike
// flush, it does not wait for a base snapshot, which a tenant does not need from the host cluster.
func (b *Backups) FlushForTenant(ctx context.Context) error {
	_, err := admin{Backups: b}.awaitWriter(ctx, &kvdpb.ArchiverReportRequest{Flush: true}, snapshotGrace, (*kvdpb.ArchiverReport).GetFlushed)
	return err
}

// Snapshot implements kvdpb.BackupAdminServer by storing a new base snapshot. A tenant stores the
// snapshot both in its own backup and in the host cluster's backup. Snapshot also stores the data
// that a base snapshot does not contain: the log up to the snapshot, the settings, and the tenant's
// record in the host cluster.
func (a admin) Snapshot(ctx context.Context, _ *kvdpb.BackupSnapshotRequest) (*kvdpb.BackupSnapshotResponse, error) {
	if err := a.begin(ctx); err != nil {
		return nil, err
	}
	backup := a.Archiver.Describe()
	if backup == nil {
		return nil, errNoBackup
	}
	resp := &kvdpb.BackupSnapshotResponse{}
	for ; backup != nil; backup = backup.AlsoIncluded {
		// If another member takes over as the writer, it does not know about the request. Repeat
		// the request until a new base snapshot appears.
		req, asked := &kvdpb.ArchiverReportRequest{Included: backup.Included, Snapshot: true}, time.Now()
		r, err := a.awaitWriter(ctx, req, snapshotGrace, func(r *kvdpb.ArchiverReport) bool {
			stored := !req.Snapshot && !r.SnapshotPending && r.BaseRevision > 0 && r.BaseSeconds <= int64(time.Since(asked).Seconds())
			req.Snapshot = !r.Understood && !r.SnapshotPending
			return stored
		})
		if err == nil {
			err = a.storeLog(ctx, backup.Included)
		}
		if err == nil && backup.Included {
			err = a.storeRecord(ctx)
		}
		if err != nil {
			return nil, err
		}
		resp.Revision = r.BaseRevision
	}
	return resp, nil
}

// storeLog waits until the backup has stored the log up to now. Call it after a new base snapshot.
func (a admin) storeLog(ctx context.Context, included bool) error {
	limited, cancel := context.WithTimeout(ctx, recordTimeout)
	defer cancel()
	_, err := a.flush(limited, included, snapshotGrace)
	if err != nil && limited.Err() != nil && ctx.Err() == nil {
		return refused("the snapshot is stored, but the newest settings were not confirmed within %v: run `kvctl backup status`", recordTimeout)
	}
	return err
}

// storeRecord makes the host cluster's backup store the tenant's port, client CA and limits.
func (a admin) storeRecord(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, recordTimeout)
	defer cancel()
	if err := a.c.FlushHost(ctx); err != nil {
		return refused("the snapshot is stored, but the host cluster's backup may lack the tenant's port, client CA and limits (%s): "+
			"run `kvctl backup status` for the host cluster", status.Convert(err).Message())
	}
	return nil
}

var errNoBackup = status.Error(codes.NotFound, "kvd: there is no continuous backup, or it is paused while a standby is migrating or copying")

// awaitWriter sends req to all members repeatedly until the member that writes the backup returns a
// report that satisfies done. It fails once every writing member reports an error, but not before
// grace has passed.
func (a admin) awaitWriter(
	ctx context.Context, req *kvdpb.ArchiverReportRequest, grace time.Duration, done func(*kvdpb.ArchiverReport) bool,
) (*kvdpb.ArchiverReport, error) {
	for began := time.Now(); ; {
		if own, err := a.Archiver.Report(ctx, &kvdpb.ArchiverReportRequest{Included: req.Included}); err != nil || own.Target == "" {
			return nil, cmp.Or(err, errNoBackup)
		}
		var writer reply
		for _, r := range a.queryAll(ctx, req) {
			if r.GetWriting() && (!writer.GetWriting() || writer.Error != "") {
				writer = r
			}
		}
		switch {
		case !writer.GetWriting():
		case done(writer.ArchiverReport):
			return writer.ArchiverReport, nil
		case writer.Error != "" && time.Since(began) >= grace:
			return nil, refused("%s cannot write the backup: %s", writer.member, writer.Error)
		}
		if !timeutil.Sleep(ctx, pollEvery) {
			return nil, status.FromContextError(ctx.Err()).Err()
		}
	}
}

// reply is one member's response.
type reply struct {
	*kvdpb.ArchiverReport
	member string
	err    error
}

// queryAll sends a request to the archivers of all running members.
func (a admin) queryAll(ctx context.Context, req *kvdpb.ArchiverReportRequest) []reply {
	ctx, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	members := a.c.Placement.View().Members
	replies := make([]reply, len(members))
	var all sync.WaitGroup
	for i, m := range members {
		r := &replies[i]
		r.member = m.Name
		switch {
		case m.Id == a.c.Member:
			all.Go(func() { r.ArchiverReport, r.err = peerServer{Backups: a.Backups}.Report(ctx, req) })
		case !m.Learner && a.c.Alive(m.Id):
			all.Go(func() {
				conn, err := a.c.Conn(m.Id)
				r.err = err
				if err == nil {
					r.ArchiverReport, r.err = kvdpb.NewArchiversClient(conn).Report(ctx, req)
				}
			})
		}
	}
	all.Wait()
	return replies
}

// peerServer implements kvdpb.ArchiversServer.
type peerServer struct {
	kvdpb.UnimplementedArchiversServer
	*Backups
}

// Report forwards a request to the archiver. Before a flush, it brings this member's view of the
// cluster state up to date, so that the flush includes the newest users and settings.
func (s peerServer) Report(ctx context.Context, req *kvdpb.ArchiverReportRequest) (*kvdpb.ArchiverReport, error) {
	if req.Flush {
		if err := s.c.Placement.Barrier(ctx); err != nil {
			return nil, err
		}
	}
	return s.Archiver.Report(ctx, req)
}

var policies = feature.Policies{
	"Change":   {Cost: feature.Essential, Waits: true, Audit: feature.AuditAll, Describe: describe},
	"Snapshot": {Cost: feature.Essential, Waits: true, Audit: feature.AuditAll},
	"Flush":    {Cost: feature.Essential, Waits: true},
}

func describe(req any, line *feature.AuditLine) {
	if _, ok := req.(*kvdpb.BackupChangeRequest); ok {
		line.Target = "backup-target"
	}
}

// NewService returns the feature that serves the BackupAdmin gRPC service.
func NewService(server kvdpb.BackupAdminServer) feature.Feature {
	return feature.Feature{Methods: feature.Service(&kvdpb.BackupAdmin_ServiceDesc, server, policies)}
}
