package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/internal/base/activity"
	"github.com/kvd-io/kvd/internal/cli"
	"github.com/kvd-io/kvd/internal/cli/exitcode"
	tenantclient "github.com/kvd-io/kvd/internal/feature/tenant/client"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// snapshotFlags select the snapshot file that a tenant is restored from.
type snapshotFlags struct {
	path          string
	bump          uint64
	skipHashCheck bool
	cmd           *cobra.Command
}

// bumpAbove returns the number to add to the snapshot's revision during a restore. The result
// exceeds the tenant's current revision by at least tenantclient.RestoreBump. current is 0 if it is
// unknown.
func (f *snapshotFlags) bumpAbove(ctx context.Context, current int64) (uint64, error) {
	snapshot, err := etcdfile.Open(f.path)
	if err != nil {
		return 0, exitcode.Wrap(cobrautl.ExitBadArgs, err)
	}
	defer snapshot.Close()
	contents, err := snapshot.Contents(ctx)
	if err != nil {
		return 0, fmt.Errorf("nothing was restored: %s: %w", f.path, err)
	}
	saved := max(contents.CompactRevision, 1)
	if err := snapshot.Rows(ctx, func(r etcdfile.Revision, _ *etcdfile.KeyValue) error {
		saved = max(saved, r.Main)
		return nil
	}); err != nil {
		return 0, fmt.Errorf("nothing was restored: %s: %w", f.path, err)
	}
	if current == 0 {
		return uint64(backup.BumpFor(saved)), nil
	}
	return uint64(max(current-saved+tenantclient.RestoreBump, backup.BumpFor(saved))), nil
}

func (f *snapshotFlags) add(cmd *cobra.Command, bumpUsage string) {
	f.cmd = cmd
	cmd.Flags().Uint64Var(&f.bump, "bump-revision", 0, bumpUsage)
	cmd.Flags().BoolVar(&f.skipHashCheck, "skip-hash-check", false,
		"accept a snapshot without an integrity hash, such as the db file from an etcd data directory")
}

// send uploads the file with m as the first message, and waits for the restore without a timeout.
func (f *snapshotFlags) send(ctx context.Context, admin kvdpb.TenantAdminClient, m *kvdpb.TenantRestoreRequest) (*kvdpb.TenantResponse, error) {
	// Reject a file that is not a snapshot before sending anything.
	snapshot, err := etcdfile.Open(f.path)
	if err != nil {
		return nil, exitcode.Wrap(cobrautl.ExitBadArgs, err)
	}
	_ = snapshot.Close() // the file was only read
	if f.bump == 0 && !f.cmd.Flags().Changed("bump-revision") {
		// Clients may still be watching the tenant that the snapshot was saved from.
		f.bump, err = f.bumpAbove(ctx, 0)
		if err != nil {
			return nil, err
		}
	}
	m.BumpRevision, m.SkipHashCheck = f.bump, f.skipHashCheck
	outcome := "The cluster discards the restore, unless it was already complete. Check with: kvctl tenant list --deleted"
	if m.Replace {
		outcome += "\nIf it was complete, check the tenant's settings, rate limits and backup, which may not have been carried over."
	}
	activity.From(ctx).SetOutcome(outcome)
	return tenantclient.Upload(ctx, admin, m, f.path, cli.TempDir())
}
