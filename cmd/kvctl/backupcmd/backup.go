package backupcmd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive"
	backupclient "github.com/kvd-io/kvd/feature/archive/client"
	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// NewCommand returns `kvctl backup`.
func NewCommand(global *command.GlobalFlags) *cobra.Command {
	backup := &cobra.Command{
		Use:     "backup <subcommand>",
		Short:   "Continuous backup and point-in-time recovery. Use `kvctl backup --help` to see subcommands",
		GroupID: cli.RecoveryGroupID,
	}
	backup.AddCommand(
		newBackupStartCommand(global),
		&cobra.Command{
			Use: "status", Short: "Shows the backup's target, progress, restorable window and problems", Args: cobra.NoArgs,
			Long: "Shows the backup's target, progress, restorable window and problems. It exits with 1 if the backup is failing\n" +
				"or at least a minute behind, or if the backup of a tenant is missing or failing, unless the setting backup-tenants is off.",
			RunE: func(cmd *cobra.Command, _ []string) error { return showBackup(cmd, global) },
		},
		&cobra.Command{
			Use: "stop", Short: "Stores the last changes and stops the backup; stored files can still be restored", Args: cobra.NoArgs,
			RunE: func(cmd *cobra.Command, _ []string) error { return stopBackup(cmd, global) },
		},
		&cobra.Command{
			Use: "snapshot", Short: "Stores a new base snapshot now, so that later restores need no earlier file", Args: cobra.NoArgs,
			RunE: func(cmd *cobra.Command, _ []string) error { return snapshotBackup(cmd, global) },
		},
		newBackupListCommand(global),
		newBackupVerifyCommand(global),
		newBackupRestoreCommand(global),
		newBackupRebuildCommand(global),
		newBackupPreferCommand(),
	)
	return backup
}

// backupStatus is what the cluster reports about the backup. It is also the JSON output of `backup
// status`.
type backupStatus struct {
	Target   string         `json:"target"`
	KeepDays int            `json:"keepDays"`
	Members  []backupMember `json:"members"`
	// Tenants is set if the backup includes all tenants.
	Tenants bool `json:"tenants,omitempty"`
	// OmittedTenants lists the cluster's tenants if the backup does not include them.
	OmittedTenants []string `json:"omittedTenants,omitempty"`
	// Paused is set while the cluster is the standby of a migration.
	Paused bool `json:"paused,omitempty"`
	// cluster identifies the queried cluster (the host cluster or a tenant) in the commands that
	// the output suggests.
	cluster textutil.CommandTarget
	// Included is true if this status describes a tenant's part of the host cluster's backup. A
	// tenant can also have its own backup in addition. In that case, this status describes the
	// tenant's own backup, and AlsoIncluded describes its part of the host cluster's backup.
	Included     bool          `json:"included,omitempty"`
	AlsoIncluded *backupStatus `json:"alsoIncluded,omitempty"`
	// TenantProblems maps the name of a tenant to the problem with that tenant's backup.
	TenantProblems map[string]string `json:"tenantProblems,omitempty"`
	// own is true if the cluster has its own backup. It is false for a tenant that is only included
	// in the host cluster's backup.
	own bool
	// unlisted is the error of listing the tenants.
	unlisted error
}

type backupMember struct {
	Member        string `json:"member"`
	Target        string `json:"target"`
	Writing       bool   `json:"writing"`
	Revision      int64  `json:"revision"`
	BehindSeconds int64  `json:"behindSeconds"`
	Error         string `json:"error,omitempty"`
	BaseRevision  int64  `json:"baseRevision"`
	BaseSeconds   int64  `json:"baseSeconds"`
	// Oldest is the earliest point in time that can be restored.
	Oldest *time.Time `json:"oldest,omitempty"`
	// Keys is the number of public keys that the backup is encrypted for.
	Keys uint32 `json:"keys"`
	// GapFrom and GapTo are the most recent range of revisions that is permanently missing from the
	// backup.
	GapFrom int64 `json:"gapFrom,omitempty"`
	GapTo   int64 `json:"gapTo,omitempty"`
	// Timeline is the backup timeline that the member writes. Windows lists the periods of that
	// timeline that can be restored.
	Timeline string         `json:"line,omitempty"`
	Windows  []backupWindow `json:"windows,omitempty"`
	// Problem describes anything that is wrong with the backup other than lag.
	Problem string `json:"problem,omitempty"`
}

type backupWindow struct {
	FromRevision int64     `json:"fromRevision"`
	From         time.Time `json:"from"`
	ToRevision   int64     `json:"toRevision"`
	To           time.Time `json:"to"`
}

// writer returns the member that writes the backup, or nil. If there are several, it returns the
// one with the least lag.
func (b *backupStatus) writer() (best *backupMember) {
	for i := range b.Members {
		if m := &b.Members[i]; m.Writing && (best == nil || m.BehindSeconds < best.BehindSeconds) {
			best = m
		}
	}
	return best
}

func queryBackup(cmd *cobra.Command, global *command.GlobalFlags) (*backupStatus, error) {
	b := &backupStatus{Members: []backupMember{}}
	return b, cli.WithClient(cmd, global, func(ctx context.Context, client *clientv3.Client, _ kvdpb.ShardAdminClient) error {
		s, err := backupclient.ReadState(ctx, client.ActiveConnection())
		if err != nil {
			return err
		}
		b.Target, b.KeepDays, b.own = s.Target, s.Days, s.Target != ""
		b.Paused = s.Standby
		for _, m := range s.Members {
			for r := m.Report.GetArchiver(); r != nil; r = r.AlsoIncluded {
				b.add(cmp.Or(m.Name, output.MemberName("", m.MemberId)), r) // JSON needs the name unescaped
			}
		}
		if b.own && !s.IsTenant {
			b.Tenants = s.Tenants
			b.unlisted = b.addTenants(cmd.Context(), tenantclient.New(client.ActiveConnection(), global.CommandTimeOut))
		}
		return nil
	})
}

// addTenants adds the tenants that the backup omits, or whose backups have a problem.
func (b *backupStatus) addTenants(ctx context.Context, f tenantclient.Fleet) error {
	if !b.Tenants {
		tenants, err := backupclient.ServingTenants(ctx, f)
		b.OmittedTenants = backupclient.TenantNames(tenants)
		return err
	}
	tenants, err := backupclient.ExpectedTenants(ctx, f)
	b.TenantProblems = map[string]string{}
	for _, t := range tenants {
		if problem := backupclient.TenantProblem(t); problem != "" {
			b.TenantProblems[t.Tenant.Name] = problem
		}
	}
	return err
}

// add adds one member's backup report to the status.
func (b *backupStatus) add(member string, r *kvdpb.ArchiverReport) {
	if r.Included {
		if b.own {
			b.AlsoIncluded = cmp.Or(b.AlsoIncluded, &backupStatus{})
			b = b.AlsoIncluded
		}
		b.Included, b.Target, b.KeepDays = true, r.Target, int(r.KeepDays)
	}
	one := backupMember{
		Member: member, Target: r.Target, Writing: r.Writing, Revision: r.Revision, BehindSeconds: r.BehindSeconds,
		Error: r.Error, BaseRevision: r.BaseRevision, BaseSeconds: r.BaseSeconds, Keys: r.Keys, GapFrom: r.GapFrom, GapTo: r.GapTo,
		Timeline: r.Line, Problem: r.Problem,
	}
	for _, w := range r.Windows {
		one.Windows = append(one.Windows, backupWindow{w.FromRevision, time.UnixMilli(w.FromMs), w.ToRevision, time.UnixMilli(w.ToMs)})
	}
	if r.OldestMs > 0 {
		one.Oldest = new(time.UnixMilli(r.OldestMs))
	}
	b.Members = append(b.Members, one)
}

func showBackup(cmd *cobra.Command, global *command.GlobalFlags) error {
	b, err := queryBackup(cmd, global)
	if err != nil {
		return err
	}
	if err := b.print(cmd, global.OutputFormat); err != nil {
		return err
	}
	if err := b.failure(); err != nil {
		return err
	}
	if len(b.TenantProblems) > 0 {
		return fmt.Errorf("the backup of %s is missing or failing. If it has just started, check again shortly. "+
			"Otherwise fix the cause, or leave all tenants out with: kvctl backup start URL --tenants=false",
			output.OneLine(backupclient.DescribeTenants(slices.Sorted(maps.Keys(b.TenantProblems)))))
	}
	return b.unlisted
}

// maxLagSeconds is the lag from which a backup counts as failing, as in `kvctl status`.
const maxLagSeconds = 60

// failure returns why the backup does not store the cluster's changes, or nil. The error of a
// member does not count once another member has taken over.
func (b *backupStatus) failure() error {
	const advice = "See docs/backup.md#troubleshooting"
	switch m := b.writer(); {
	case m != nil && m.Error != "":
		return fmt.Errorf("the backup is failing: %s reports: %s. %s", output.OneLine(m.Member), output.OneLine(m.Error), advice)
	case m != nil && m.BehindSeconds >= maxLagSeconds:
		return fmt.Errorf("the backup is %s behind. %s", output.FormatSeconds(m.BehindSeconds), advice)
	case b.AlsoIncluded != nil:
		return b.AlsoIncluded.failure()
	}
	return nil
}

func (b *backupStatus) print(cmd *cobra.Command, format string) error {
	switch format {
	case "json":
		return json.NewEncoder(cmd.OutOrStdout()).Encode(b)
	case "simple", "table":
		b.cluster = cli.SelectedCluster(cmd)
		if err := b.show(cmd.OutOrStdout()); err != nil || b.AlsoIncluded == nil {
			return err
		}
		fmt.Fprintln(cmd.OutOrStdout())
		return b.AlsoIncluded.show(cmd.OutOrStdout())
	}
	return cli.WithExitCode(cobrautl.ExitBadFeature, errors.New("unsupported output format: use simple or json"))
}

func (b *backupStatus) show(out io.Writer) error {
	if b.Target == "" && b.Paused && b.cluster != textutil.HostCluster {
		_, err := fmt.Fprintf(out, "There is no continuous backup of the tenant's own. Any part in the host cluster's backup is %s.\n", backupclient.Paused)
		return err
	}
	if b.Target == "" {
		_, err := fmt.Fprintln(out, "There is no continuous backup. Start one with:", b.cluster.Command("backup start %s", backuptarget.Schemes))
		return err
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "Target\t%s\nKept\t%d days\n", output.OneLine(b.Target), b.KeepDays)
	if b.Tenants {
		fmt.Fprintln(w, "Tenants\tincluded; kvctl backup list shows what can be restored")
	}
	if len(b.OmittedTenants) > 0 {
		fmt.Fprintf(w, "Tenants\tthe backup does NOT include %s. %s\n",
			output.OneLine(backupclient.DescribeTenants(b.OmittedTenants)), backupclient.IncludeTenants)
	}
	if b.Included {
		fmt.Fprintln(w, "Part of\tthe host cluster's backup")
	}
	switch m := b.writer(); {
	case m != nil:
		m.show(w)
	case b.Paused:
		fmt.Fprintf(w, "Written by\tno member: %s\n", backupclient.Paused)
	default:
		fmt.Fprintln(w, "Written by\tno member yet; check again in a few seconds")
	}
	for _, one := range b.Members {
		if one.Error != "" {
			fmt.Fprintf(w, "Problem\t%s: %s\n", output.OneLine(one.Member), output.OneLine(one.Error))
		}
		if one.Problem != "" && one.Problem != one.Error {
			fmt.Fprintf(w, "Problem\t%s: %s\n", output.OneLine(one.Member), output.OneLine(one.Problem))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(b.TenantProblems)) {
		fmt.Fprintf(w, "Tenant %s\t%s\n", output.OneLine(name), output.OneLine(b.TenantProblems[name]))
	}
	return w.Flush()
}

// show prints the rows that describe the progress of the writing member.
func (m *backupMember) show(w io.Writer) {
	if m.Keys > 0 {
		fmt.Fprintf(w, "Encrypted\tfor %s\n", output.FormatCount(int64(m.Keys), "public key"))
	} else {
		fmt.Fprintln(w, "Encrypted\tno")
	}
	fmt.Fprintf(w, "Written by\t%s\n", output.OneLine(m.Member))
	unlisted := m.Timeline == ""
	if unlisted {
		fmt.Fprint(w, "Stored\tunknown")
	} else {
		fmt.Fprintf(w, "Stored\tup to revision %d", m.Revision)
	}
	if m.BehindSeconds > 0 {
		fmt.Fprintf(w, "; later changes have been waiting for %s (the cluster keeps them for up to a day)", output.FormatSeconds(m.BehindSeconds))
	}
	fmt.Fprintln(w)
	switch {
	case m.BaseRevision > 0:
		fmt.Fprintf(w, "Newest base\trevision %d, %s ago\nOldest moment\t%s\n",
			m.BaseRevision, output.FormatSeconds(m.BaseSeconds), output.FormatTime(m.Oldest.Add(time.Second-1)))
	case unlisted:
		fmt.Fprintln(w, "Newest base\tunknown until the member has read the storage")
	case archive.IsLater(m.Timeline):
		fmt.Fprintln(w, "Newest base\tnone yet in this timeline; kvctl backup list shows earlier timelines")
	default:
		fmt.Fprintln(w, "Newest base\tnone yet: nothing can be restored")
	}
	for _, r := range m.Windows {
		fmt.Fprintf(w, "Restorable\t%s\n", archive.Window{
			From: archive.PointInTime{Revision: r.FromRevision, Time: r.From}, To: archive.PointInTime{Revision: r.ToRevision, Time: r.To},
		})
	}
	if m.Timeline != "" {
		fmt.Fprintf(w, "Timeline\t%s\n", output.OneLine(m.Timeline))
	}
	if m.GapFrom > 0 {
		fmt.Fprintf(w, "Missing\tthe changes of revisions %d to %d cannot be restored: their files are lost or corrupt, or were never stored\n",
			m.GapFrom, m.GapTo)
	}
}
