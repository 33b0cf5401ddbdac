package tenantcmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	backupclient "github.com/kvd-io/kvd/feature/archive/client"
	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
	"github.com/kvd-io/kvd/feature/tenant/tenantspec"
	"github.com/kvd-io/kvd/internal/activity"
	"github.com/kvd-io/kvd/internal/certfile"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// NewCommand returns `kvctl tenant`.
func NewCommand(global *command.GlobalFlags) *cobra.Command {
	cmd := &cobra.Command{
		Use:   cli.TenantCommand + " <subcommand>",
		Short: "Manages tenants: isolated etcd clusters that share the same members",
		Long: `A tenant is a complete etcd cluster with its own revisions, users, leases and limits. It runs on three or five members of the
host cluster. Clients connect to it by name (NAME.<tenant domain>) or through its own port.

To run any other command in a tenant as its root user, use kvctl --tenant NAME. If authentication is enabled in the host cluster,
both kvctl tenant and kvctl --tenant require its root role, and a tenant admits no other clients until it has a client CA or its
own authentication, or is marked with --open.`,
		GroupID: command.NewClusterMaintenanceGroup().ID,
	}
	t := tenantCommands{global}
	cmd.AddCommand(t.create(), t.list(), t.show(), t.set(), t.rename(), t.restore(), t.delete(), t.undelete(), t.purge(), t.export(), t.apply())
	return cmd
}

// tenantCommands builds the subcommands of `kvctl tenant`.
type tenantCommands struct{ global *command.GlobalFlags }

// withAdmin connects to the cluster and calls work with a TenantAdmin client.
func (t tenantCommands) withAdmin(cmd *cobra.Command, work func(ctx context.Context, admin kvdpb.TenantAdminClient, asJSON bool) error) error {
	return cli.WithFormat(cmd, t.global, func(ctx context.Context, client *clientv3.Client, asJSON bool) error {
		return cli.ExplainTenantError(work(ctx, kvdpb.NewTenantAdminClient(client.ActiveConnection()), asJSON))
	})
}

// useFirstEndpoint restricts the command to the first reachable endpoint. Each member translates
// port numbers with its own --tenant-ports, and these ranges differ if members share a machine.
func (t tenantCommands) useFirstEndpoint(cmd *cobra.Command) error {
	config, err := cli.ClientConfig(cmd, t.global)
	if err != nil || len(config.Endpoints) == 1 {
		return err
	}
	if first := slices.Index(cli.ReachEach(cmd.Context(), *config, cli.ReachTimeout(t.global)), nil); first >= 0 {
		t.global.Endpoints = config.Endpoints[first : first+1]
	}
	return nil
}

// change sends one request that changes a tenant, and prints the result. settings are those in the
// request, or nil.
func (t tenantCommands) change(cmd *cobra.Command, settings *kvdpb.TenantSettings, call func(context.Context,
	kvdpb.TenantAdminClient) (*kvdpb.TenantResponse, error), words func(*kvdpb.TenantResponse) string) error {
	if settings.GetPortNumber() != 0 {
		if err := t.useFirstEndpoint(cmd); err != nil {
			return err
		}
	}
	return t.withAdmin(cmd, func(ctx context.Context, admin kvdpb.TenantAdminClient, asJSON bool) error {
		resp, err := call(ctx, admin)
		if err == nil {
			err = tenantclient.CheckApplied(settings, resp.Tenant)
		}
		switch {
		case err != nil:
			return err
		case asJSON:
			return output.WriteJSON(cmd.OutOrStdout(), resp)
		}
		fmt.Fprintln(cmd.OutOrStdout(), words(resp))
		for _, note := range append(resp.Notes, resp.Tenant.GetTrouble()) {
			if note != "" {
				output.Note(cmd.ErrOrStderr(), output.OneLine(note))
			}
		}
		return nil
	})
}

func (t tenantCommands) create() *cobra.Command {
	var settings tenantFlags
	var file snapshotFlags
	cmd := &cobra.Command{
		Use:   "create <name>",
		Short: "Creates a tenant, either empty or from a snapshot",
		Example: `  kvctl tenant create team-a
  kvctl tenant create team-b --bytes 2GiB --writes 500 --client-ca team-b.crt
  kvctl tenant create team-c --from etcd.db --port=23805`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := settings.read(cmd)
			if err != nil {
				return err
			}
			if !cmd.Flags().Changed("from") && (file.bump != 0 || file.skipHashCheck) {
				return cli.WithExitCode(cobrautl.ExitBadArgs, errors.New("--bump-revision and --skip-hash-check require --from"))
			}
			return t.change(cmd, s, func(ctx context.Context, admin kvdpb.TenantAdminClient) (*kvdpb.TenantResponse, error) {
				if cmd.Flags().Changed("from") {
					return file.send(cmd.Context(), admin, &kvdpb.TenantRestoreRequest{Name: args[0], Settings: s})
				}
				return admin.Create(ctx, &kvdpb.TenantCreateRequest{Name: args[0], Settings: s})
			}, servesWords)
		},
	}
	settings.add(cmd)
	cmd.Flags().StringVar(&file.path, "from", "", "create the tenant from this kvd or etcd snapshot file")
	file.add(cmd, "add exactly this number to the snapshot's revision instead of following the clock; 0 keeps the revision and the history")
	return cmd
}

func (t tenantCommands) restore() *cobra.Command {
	var settings tenantFlags
	var file snapshotFlags
	cmd := &cobra.Command{
		Use:   "restore <name> <file>",
		Short: "Restores a tenant from a snapshot",
		Long: `Creates a new tenant from a snapshot and gives it the name, port, access settings, limits, settings and backup of an existing tenant.
The existing tenant serves until the restore is complete. It is then deleted, and can be undeleted for seven days.

The restored tenant continues at least one billion revisions above the old one, and all earlier revisions are compacted. This forces clients
with watches to list their keys again.`,
		Args: cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := settings.read(cmd)
			if err != nil {
				return err
			}
			return t.change(cmd, s, func(ctx context.Context, admin kvdpb.TenantAdminClient) (*kvdpb.TenantResponse, error) {
				file.path = args[1]
				if !cmd.Flags().Changed("bump-revision") {
					now, err := admin.List(ctx, &kvdpb.TenantListRequest{Name: args[0]})
					if err != nil {
						return nil, err
					}
					current := int64(0)
					for _, one := range now.Tenants {
						current = max(current, one.Revision)
					}
					if file.bump, err = file.bumpAbove(cmd.Context(), current); err != nil {
						return nil, err
					}
				}
				var resp *kvdpb.TenantResponse
				err := t.withFleet(cmd, func(f tenantclient.Fleet, _ bool) error {
					return backupclient.KeepingConfig(cmd.Context(), f, args[0], output.LinePrinter(cmd.ErrOrStderr()), func() (err error) {
						resp, err = file.send(cmd.Context(), admin, &kvdpb.TenantRestoreRequest{Name: args[0], Settings: s, Replace: true})
						return err
					})
				})
				return resp, err
			}, func(resp *kvdpb.TenantResponse) string {
				return servesWords(resp) + "\nThe previous data " + keptWords(resp.Replaced, undeleteFlags(resp.Replaced))
			})
		},
	}
	settings.add(cmd)
	file.add(cmd, "add this number to the snapshot's revision instead of the default; 0 keeps the revision and the history")
	return cmd
}

func (t tenantCommands) set() *cobra.Command {
	var settings tenantFlags
	cmd := &cobra.Command{
		Use:   "set <name>",
		Short: "Changes a tenant's limits, port or access settings",
		Long:  "Changes only the settings that you specify. Changing the port or the client CA closes the tenant's connections.",
		Args:  cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := settings.read(cmd)
			if err == nil && s == nil {
				err = cli.WithExitCode(cobrautl.ExitBadArgs, errors.New("no setting was specified: see kvctl tenant set --help"))
			}
			if err != nil {
				return err
			}
			return t.change(cmd, s, func(ctx context.Context, admin kvdpb.TenantAdminClient) (*kvdpb.TenantResponse, error) {
				return admin.Change(ctx, &kvdpb.TenantChangeRequest{Name: args[0], Settings: s})
			}, func(resp *kvdpb.TenantResponse) string {
				return servesWords(resp) + "\nLimits: " + FormatLimits(resp.Tenant.GetTenant().GetLimits())
			})
		},
	}
	settings.add(cmd)
	return cmd
}

func (t tenantCommands) rename() *cobra.Command {
	return &cobra.Command{
		Use: "rename <name> <new name>", Short: "Renames a tenant and closes its connections", Args: cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			if args[1] == "" {
				return cli.WithExitCode(cobrautl.ExitBadArgs, errors.New("the new name is empty"))
			}
			return t.change(cmd, nil, func(ctx context.Context, admin kvdpb.TenantAdminClient) (*kvdpb.TenantResponse, error) {
				return admin.Change(ctx, &kvdpb.TenantChangeRequest{Name: args[0], NewName: args[1]})
			}, servesWords)
		},
	}
}

func (t tenantCommands) delete() *cobra.Command {
	return &cobra.Command{
		Use: "delete <name>", Short: "Deletes a tenant; its data is kept for seven days", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return t.change(cmd, nil, func(ctx context.Context, admin kvdpb.TenantAdminClient) (*kvdpb.TenantResponse, error) {
				return admin.Delete(ctx, &kvdpb.TenantDeleteRequest{Name: args[0]})
			}, func(resp *kvdpb.TenantResponse) string {
				return fmt.Sprintf("Tenant %s is deleted. Its data %s", args[0], keptWords(resp.Tenant.GetTenant(), ""))
			})
		},
	}
}

const numberUsage = "tenant number, if several tenants have this name (see kvctl tenant list --deleted)"

func (t tenantCommands) undelete() *cobra.Command {
	var settings tenantFlags
	req := &kvdpb.TenantUndeleteRequest{}
	cmd := &cobra.Command{
		Use: "undelete <name>", Short: "Brings back the most recently deleted tenant with this name", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			req.Name = args[0]
			if req.Settings, err = settings.read(cmd); err != nil {
				return err
			}
			return t.change(cmd, req.Settings, func(ctx context.Context, admin kvdpb.TenantAdminClient) (*kvdpb.TenantResponse, error) {
				return admin.Undelete(ctx, req)
			}, servesWords)
		},
	}
	settings.add(cmd)
	cmd.Flags().StringVar(&req.NewName, "as", "", "new name for the tenant")
	cmd.Flags().Uint32Var(&req.Number, "number", 0, numberUsage)
	return cmd
}

func (t tenantCommands) purge() *cobra.Command {
	req := &kvdpb.TenantPurgeRequest{}
	cmd := &cobra.Command{
		Use: "purge <name>", Short: "Permanently removes a deleted tenant and its data", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Name = args[0]
			return t.change(cmd, nil, func(ctx context.Context, admin kvdpb.TenantAdminClient) (*kvdpb.TenantResponse, error) {
				return admin.Purge(ctx, req)
			}, func(*kvdpb.TenantResponse) string {
				return fmt.Sprintf("Tenant %s is purged. Members remove its files now, or at their next start.", args[0])
			})
		},
	}
	cmd.Flags().Uint32Var(&req.Number, "number", 0, numberUsage)
	return cmd
}

// portValue is the value of --port: a boolean or a port number.
type portValue struct {
	wanted bool
	number uint32
}

func (p *portValue) Type() string { return "port" }

func (p *portValue) String() string {
	if p.number != 0 {
		return fmt.Sprint(p.number)
	}
	return fmt.Sprint(p.wanted)
}

func (p *portValue) Set(text string) error {
	if wanted, err := strconv.ParseBool(text); err == nil {
		*p = portValue{wanted: wanted}
		return nil
	}
	number, err := strconv.ParseUint(text, 10, 16)
	if err != nil || number == 0 {
		return errors.New("expected a port number, true or false")
	}
	*p = portValue{true, uint32(number)}
	return nil
}

func (p *portValue) apply(s *kvdpb.TenantSettings) {
	s.Port = &p.wanted
	if p.number != 0 {
		s.PortNumber = &p.number
	}
}

// tenantFlags holds the flags for a tenant's settings.
type tenantFlags struct {
	port     portValue
	clientCA string
	open     bool
}

func (f *tenantFlags) add(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.VarPF(&f.port, "port", "", "--port assigns a free port from --tenant-ports (the default without --tenant-domain), "+
		"--port=NUMBER a specific one, and --port=false none").NoOptDefVal = "true"
	flags.StringVar(&f.clientCA, "client-ca", "", "admit only clients with a certificate from this CA, and use its common name as the user; '' removes the CA")
	flags.BoolVar(&f.open, "open", false, "admit clients although the tenant has neither a client CA nor its own authentication")
	flags.String("bytes", "", "storage quota (8GiB for a new tenant); 0 means unlimited, as for all limits")
	flags.String("requests", "", "maximum requests per second")
	flags.String("writes", "", "maximum writes per second")
	flags.String("traffic", "", "maximum bytes read and written per second, for example 10MiB")
	flags.String("connections", "", "maximum connections per member (1000 for a new tenant)")
	flags.String("watches", "", "maximum watches per member (100000 for a new tenant)")
	flags.String("shards", "", "maximum number of shards that its users can create (64 for a new tenant)")
}

// read returns the settings specified on the command line, or nil if there are none.
func (f *tenantFlags) read(cmd *cobra.Command) (s *kvdpb.TenantSettings, err error) {
	s = &kvdpb.TenantSettings{}
	some := false
	given := func(flag string) bool {
		some = some || cmd.Flags().Changed(flag)
		return cmd.Flags().Changed(flag)
	}
	if given("port") {
		f.port.apply(s)
	}
	if given("client-ca") {
		s.ClientCa = []byte{}
		if f.clientCA != "" {
			if s.ClientCa, err = certfile.Read(f.clientCA); err != nil {
				return nil, cli.WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("--client-ca: %w", err))
			}
		}
	}
	if given("open") {
		s.Open = &f.open
	}
	l := &kvdpb.TenantLimits{}
	for _, limit := range []struct {
		flag  string
		value *uint64
		to    **uint64
	}{
		{"bytes", &l.Bytes, &s.Bytes}, {"requests", &l.Requests, &s.Requests}, {"writes", &l.Writes, &s.Writes}, {"traffic", &l.Traffic, &s.Traffic},
		{"connections", &l.Connections, &s.Connections}, {"watches", &l.Watches, &s.Watches}, {"shards", &l.Shards, &s.Shards},
	} {
		if !given(limit.flag) {
			continue
		}
		if err := tenantspec.SetLimit(l, limit.flag, cmd.Flag(limit.flag).Value.String()); err != nil {
			return nil, cli.WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("--%s: %w", limit.flag, err))
		}
		*limit.to = limit.value
	}
	if !some {
		return nil, nil
	}
	return s, nil
}

// undeleteFlags returns the flags that `kvctl tenant undelete` needs for a tenant that was replaced
// by a restore. The restored tenant now has the old tenant's name and client CA. Both must be
// unique, so the old tenant needs new ones.
func undeleteFlags(replaced *kvdpb.Tenant) string {
	if len(replaced.GetClientCa()) == 0 {
		return " --as OTHER"
	}
	return " --as OTHER --client-ca NEW-CA.crt\nTwo tenants cannot share a client CA, so pass an unused one. " +
		"kvctl --tenant OTHER needs no certificate from it."
}

// snapshotFlags select the snapshot file that a tenant is restored from.
type snapshotFlags struct {
	path          string
	bump          uint64
	skipHashCheck bool
	cmd           *cobra.Command
}

// bumpAbove returns the number to add to the snapshot's revision during a restore. The result
// exceeds the tenant's current revision by at least client.RestoreBump. current is 0 if it is
// unknown.
func (f *snapshotFlags) bumpAbove(ctx context.Context, current int64) (uint64, error) {
	snapshot, err := etcdfile.Open(f.path)
	if err != nil {
		return 0, cli.WithExitCode(cobrautl.ExitBadArgs, err)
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
		return nil, cli.WithExitCode(cobrautl.ExitBadArgs, err)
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
