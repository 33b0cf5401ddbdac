package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/feature/archive"
	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// stopTimeout is how long Stop waits for the last changes of the cluster, or of one tenant, to be
// stored in the backup.
const stopTimeout = 15 * time.Second

// Stop waits until the backup has stored all changes of the cluster and its tenants, and then ends
// the continuous backup. It prints a warning for any changes that could not be stored.
func Stop(ctx context.Context, f tenantclient.Fleet, say Printer) error {
	s, err := stateOf(ctx, f, "")
	if err != nil {
		return err
	}
	if s.Target == "" && s.includedTarget() != "" {
		return errors.New("this tenant has no backup of its own; it is part of the host cluster's backup. " +
			"To exclude all tenants, run this with no tenant selected: kvctl cluster settings set backup-tenants off")
	}
	summary, missing := "No backup was running.", []error(nil)
	if s.Target != "" {
		if summary, missing, err = flushAll(ctx, f, s.Tenants); err != nil {
			return err
		}
	}
	// Print the warnings even if the request below fails. The backup may have stopped anyway, and a
	// second run could then no longer report which changes are missing.
	defer func() {
		for _, warning := range missing {
			say("Warning: %v.", warning)
		}
	}()
	if err := f.In(ctx, "", func(ctx context.Context, conn tenantclient.Conn) error {
		_, err := kvdpb.NewShardAdminClient(conn).ChangeSetting(ctx, &kvdpb.ChangeSettingRequest{Name: targetSetting, Reset_: true})
		return err
	}); err != nil {
		return fmt.Errorf("the backup may have ended, but the cluster did not confirm it: %w\nRun this command again", err)
	}
	say("The continuous backup has ended. Stored files are kept.")
	if summary != "" {
		say("%s", summary)
	}
	return nil
}

// flushAll makes the backup store the latest changes of the cluster and, if withTenants is set, of
// its tenants. summary is a message for the operator, and is empty unless the cluster's own changes
// were stored. missing has one error for the cluster and for each tenant whose changes were not
// stored.
func flushAll(ctx context.Context, f tenantclient.Fleet, withTenants bool) (summary string, missing []error, _ error) {
	var names []string
	if withTenants {
		tenants, err := ExpectedTenants(ctx, f)
		if err != nil {
			return "", nil, err
		}
		names = TenantNames(tenants)
	}
	failures := tenantclient.Each(names, func(name string) error {
		_, err := flush(ctx, f, name)
		return err
	})
	if revision, err := flush(ctx, f, ""); err != nil {
		missing = append(missing, err)
	} else {
		summary = fmt.Sprintf("It has everything up to revision %d.", revision)
	}
	for _, name := range names {
		if err := failures[name]; err != nil {
			missing = append(missing, fmt.Errorf("tenant %s: %w", name, err))
		}
	}
	return summary, missing, ctx.Err()
}

// flush makes the backup store the latest changes of a tenant, or of the host cluster if tenant is
// empty. It returns the last stored revision.
func flush(ctx context.Context, f tenantclient.Fleet, tenant string) (revision int64, _ error) {
	f.Timeout += stopTimeout
	var missing error
	err := f.In(ctx, tenant, func(ctx context.Context, conn tenantclient.Conn) error {
		now, err := etcdserverpb.NewKVClient(conn).Txn(reqctx.AcceptStale(ctx), &etcdserverpb.TxnRequest{}) // the cluster may have been migrated
		if err != nil {
			return err
		}
		current, included := now.GetHeader().GetRevision(), tenant != ""
		waiting, cancel := context.WithTimeout(ctx, stopTimeout)
		defer cancel()
		resp, failure := kvdpb.NewBackupAdminClient(conn).Flush(waiting, &kvdpb.BackupFlushRequest{Included: included})
		if failure == nil {
			revision = resp.Revision
			return nil
		}
		s, err := ReadState(ctx, conn)
		if err != nil {
			return err
		}
		missing = describeMissing(s.writer(included), current)
		return nil
	})
	if err != nil {
		return 0, fmt.Errorf("the last changes may be missing: %w", err)
	}
	return revision, missing
}

func describeMissing(w writer, current int64) error {
	switch {
	case w.ArchiverReport == nil:
		return errors.New("no member was writing it, so the last changes may be missing")
	case w.unlisted():
		return fmt.Errorf("%s could not resume it, so the last changes may be missing. Check the stored files with kvctl backup verify URL", w.member)
	case w.BaseRevision == 0 && archive.IsLater(w.Line):
		return fmt.Errorf("timeline %s has no snapshot, so only earlier timelines can be restored", w.Line)
	case w.BaseRevision == 0:
		return errors.New("it had stored no snapshot, so nothing can be restored")
	case w.Revision < current:
		return fmt.Errorf("revisions %d to %d could not be stored and are missing", w.Revision+1, current)
	}
	return fmt.Errorf("it has all keys up to revision %d, but the last changes to users, leases and settings may be missing", w.Revision)
}
