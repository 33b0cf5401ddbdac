package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// startTimeout is how long Start waits for the first snapshot.
	startTimeout = 30 * time.Second
	// startFailures is how many status polls must report a backup error before Start fails.
	startFailures = 4
)

// Start starts or reconfigures the continuous backup, and waits until the members write it. If they
// cannot write to a new target, Start switches back to the previous backup, if there was one. name
// identifies the cluster in the commands that messages suggest.
func Start(ctx context.Context, f tenantclient.Fleet, name textutil.CommandTarget, req *kvdpb.BackupChangeRequest, say Printer) error {
	old, err := stateOf(ctx, f, "")
	if err != nil {
		return err
	}
	if req.Tenants == nil && old.offByDefault {
		req.Tenants = new(true)
	}
	if err := changeBackup(ctx, f, "", req, say); err != nil {
		if old.Target != "" && status.Code(err) == codes.FailedPrecondition {
			return fmt.Errorf("%w\nThe previous backup to %s continues", err, old.Target)
		}
		return err
	}
	switch err = awaitBackup(ctx, f, name, req.Target, say); {
	case err == nil && *cmp.Or(req.Tenants, &old.Tenants):
		return startTenants(ctx, f, say)
	case err == nil:
		return nil
	case old.Target == "" || old.Target == req.Target || !errors.As(err, &notWorking{}):
		return fmt.Errorf("%w\nAll settings were applied. The cluster keeps retrying until it succeeds, or until you run `%s`",
			err, name.Command("backup stop"))
	}
	back := &kvdpb.BackupChangeRequest{Target: old.Target, EncryptTo: &old.Keys, KeepDays: new(uint32(old.Days)), SkipCheck: true}
	if req.Tenants != nil {
		back.Tenants = &old.Tenants
	}
	if failure := changeBackup(ctx, f, "", back, say); failure != nil {
		return fmt.Errorf("%w\nThe previous backup to %s may be stopped, and could not be restarted: %w", err, old.Target, failure)
	}
	return fmt.Errorf("%w\nThe previous backup to %s continues", err, old.Target)
}

// startTenants waits for the first snapshots of the tenants. It fails if one cannot be stored.
func startTenants(ctx context.Context, f tenantclient.Fleet, say Printer) error {
	tenants, err := awaitTenants(ctx, f)
	failures := []error{err}
	var pending []*kvdpb.TenantStatus
	for _, t := range tenants {
		switch w := includedWriter(t); {
		case !lacksSnapshot(t):
		case w.ArchiverReport == nil || w.Error != "":
			failures = append(failures, fmt.Errorf("tenant %s is not backed up: %s", t.Tenant.Name, TenantProblem(t)))
		default:
			pending = append(pending, t)
		}
	}
	if err := errors.Join(failures...); err != nil {
		return fmt.Errorf("%w\nThe backup is running, and the cluster keeps retrying. Fix the cause, or leave all tenants out with --tenants=false", err)
	}
	if len(tenants) > 0 {
		say("The backup includes %s.", DescribeTenants(TenantNames(tenants)))
	}
	if len(pending) > 0 {
		say("The first snapshot of %s is not stored yet; check with: kvctl backup status", DescribeTenants(TenantNames(pending)))
	}
	return nil
}

// changeBackup changes the backup settings of a tenant, or of the host cluster if tenant is empty.
func changeBackup(ctx context.Context, f tenantclient.Fleet, tenant string, req *kvdpb.BackupChangeRequest, say Printer) error {
	return f.In(ctx, tenant, func(ctx context.Context, conn tenantclient.Conn) error {
		resp, err := kvdpb.NewBackupAdminClient(conn).Change(ctx, req)
		for _, warning := range resp.GetWarnings() {
			say("Warning: %s", warning)
		}
		return err
	})
}

// notWorking wraps an error that means that the members cannot write to the backup target.
type notWorking struct{ error }

// awaitBackup waits until the backup has stored its first snapshot, or reports why it cannot.
func awaitBackup(ctx context.Context, f tenantclient.Fleet, name textutil.CommandTarget, where string, say Printer) error {
	until := time.Now().Add(startTimeout)
	for failures := 0; ; {
		s, err := stateOf(ctx, f, "")
		if err != nil {
			return err
		}
		w := s.writer(false)
		// The backup works once its writer reports the time of its last stored file (StoredMs).
		stores := w.GetTarget() == where && w.Error == "" && w.Revision > 0 && w.StoredMs > 0
		switch late := time.Now().After(until); {
		case s.Standby:
			say("The continuous backup is configured, but %s.", Paused)
			return nil
		case stores && w.BaseRevision > 0:
			from := w.BaseRevision
			if n := len(w.Windows); n > 0 {
				from = w.Windows[n-1].FromRevision
			}
			say("%s writes the continuous backup to %s.", w.member, where)
			say("Everything from revision %d on can be restored.", from)
			return nil
		case stores && late:
			say("The continuous backup has started. Nothing can be restored until its first snapshot is stored; check with: %s", name.Command("backup status"))
			return nil
		case w.GetTarget() == where && w.Error != "":
			if failures++; failures >= startFailures || late {
				return notWorking{fmt.Errorf("%s cannot write the backup: %s", w.member, w.Error)}
			}
		case late:
			return notWorking{fmt.Errorf("no member has stored a file at %s within %s", where, startTimeout)}
		}
		if !timeutil.Sleep(ctx, time.Second) {
			return ctx.Err()
		}
	}
}
