package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/pemfile"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// tenantCommand is the name of the command, whose own calls are always for the first cluster.
const tenantCommand = "tenant"

func newTenantCommand(global *command.GlobalFlags) *cobra.Command {
	cmd := &cobra.Command{
		Use:   tenantCommand + " <subcommand>",
		Short: "Makes and changes tenants: further etcds on the same members",
		Long: `A tenant is a whole etcd with revisions, users, leases and limits of its own, on three of the members. Its clients reach it by its
name below --tenant-domain, or at its port. Every other command works on one as kvctl --tenant NAME, where you are root. With users,
both need root of the first cluster.`,
		GroupID: shardGroup,
	}
	t := tenantCommands{global}
	cmd.AddCommand(t.create(), t.list(), t.show(), t.set(), t.rename(), t.restore(), t.delete(), t.undelete(), t.purge())
	return cmd
}

// tenantCommands makes the commands below it.
type tenantCommands struct{ global *command.GlobalFlags }

// ask connects and does the work of one.
func (t tenantCommands) ask(cmd *cobra.Command, work func(ctx context.Context, admin kvdpb.TenantAdminClient, asJSON bool) error) error {
	return withFormat(cmd, t.global, func(ctx context.Context, client *clientv3.Client, asJSON bool) error {
		return explainTenants(work(ctx, kvdpb.NewTenantAdminClient(client.ActiveConnection()), asJSON))
	})
}

func explainTenants(err error) error {
	if status.Code(err) == codes.Unimplemented {
		return &codedError{cobrautl.ExitBadFeature, errors.New("the endpoint has no tenants: it is a tenant itself, an older kvd, or etcd")}
	}
	return err
}

// change asks for one change, and says what came of it.
func (t tenantCommands) change(cmd *cobra.Command, call func(context.Context, kvdpb.TenantAdminClient) (*kvdpb.TenantResponse, error), words func(*kvdpb.TenantResponse) string) error {
	return t.ask(cmd, func(ctx context.Context, admin kvdpb.TenantAdminClient, asJSON bool) error {
		resp, err := call(ctx, admin)
		switch {
		case err != nil:
			return err
		case asJSON:
			return showMessage(cmd.OutOrStdout(), resp)
		}
		fmt.Fprintln(cmd.OutOrStdout(), words(resp))
		for _, note := range append(resp.Notes, resp.Tenant.GetTrouble()) {
			if note != "" {
				show(cmd.ErrOrStderr(), oneLine(note))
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
		Short: "Makes a tenant, empty or from a snapshot",
		Example: `  kvctl tenant create team-a
  kvctl tenant create team-b --bytes 2GiB --writes 500 --client-ca team-b.crt
  kvctl tenant create team-c --from etcd.db`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := settings.read(cmd)
			if err != nil {
				return err
			}
			if !cmd.Flags().Changed("from") && (file.bump != 0 || file.skipHashCheck) {
				return &codedError{cobrautl.ExitBadArgs, errors.New("--bump-revision and --skip-hash-check are for a snapshot, which --from names")}
			}
			return t.change(cmd, func(ctx context.Context, admin kvdpb.TenantAdminClient) (*kvdpb.TenantResponse, error) {
				if cmd.Flags().Changed("from") {
					return file.send(cmd.Context(), admin, &kvdpb.TenantRestoreRequest{Name: args[0], Settings: s})
				}
				return admin.Create(ctx, &kvdpb.TenantCreateRequest{Name: args[0], Settings: s})
			}, servesWords)
		},
	}
	settings.add(cmd)
	cmd.Flags().StringVar(&file.path, "from", "", "begin with this snapshot of kvd or etcd")
	file.add(cmd, "add this to the snapshot's revision, and compact all before")
	return cmd
}

func (t tenantCommands) restore() *cobra.Command {
	var settings tenantFlags
	var file snapshotFlags
	cmd := &cobra.Command{
		Use:   "restore <name> <file>",
		Short: "Puts a snapshot in a tenant's place",
		Long: `Makes a new tenant of a snapshot, and gives it name, port and settings of one that serves until then. That one is deleted, and can
be undeleted. The new one goes on above its revision, with all before compacted, so that clients which watch read everything anew.`,
		Args: cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := settings.read(cmd)
			if err != nil {
				return err
			}
			return t.change(cmd, func(ctx context.Context, admin kvdpb.TenantAdminClient) (*kvdpb.TenantResponse, error) {
				if file.path = args[1]; !cmd.Flags().Changed("bump-revision") {
					now, err := admin.List(ctx, &kvdpb.TenantListRequest{Name: args[0]})
					if err != nil {
						return nil, err
					}
					for _, one := range now.Tenants {
						file.bump = max(file.bump, uint64(one.Revision)+restoreBump)
					}
				}
				return file.send(cmd.Context(), admin, &kvdpb.TenantRestoreRequest{Name: args[0], Settings: s, Replace: true})
			}, func(resp *kvdpb.TenantResponse) string {
				return servesWords(resp) + "\nWhat it was before " + keptWords(resp.Replaced, " --as OTHER")
			})
		},
	}
	settings.add(cmd)
	file.add(cmd, "add this to the snapshot's revision instead; 0 keeps it, and its history")
	return cmd
}

func (t tenantCommands) set() *cobra.Command {
	var settings tenantFlags
	cmd := &cobra.Command{
		Use:   "set <name>",
		Short: "Changes limits, port or client CA of a tenant",
		Long:  "Changes what is given, and leaves the rest. Another port or CA ends the tenant's connections.",
		Args:  cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := settings.read(cmd)
			if err == nil && s == nil {
				err = &codedError{cobrautl.ExitBadArgs, errors.New("nothing is given to set: see kvctl tenant set --help")}
			}
			if err != nil {
				return err
			}
			return t.change(cmd, func(ctx context.Context, admin kvdpb.TenantAdminClient) (*kvdpb.TenantResponse, error) {
				return admin.Change(ctx, &kvdpb.TenantChangeRequest{Name: args[0], Settings: s})
			}, func(resp *kvdpb.TenantResponse) string {
				return servesWords(resp) + "\nIts limits: " + limitsWords(resp.Tenant.GetTenant().GetLimits())
			})
		},
	}
	settings.add(cmd)
	return cmd
}

func (t tenantCommands) rename() *cobra.Command {
	return &cobra.Command{
		Use: "rename <name> <new name>", Short: "Gives a tenant another name, and ends its connections", Args: cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			if args[1] == "" {
				return &codedError{cobrautl.ExitBadArgs, errors.New("the new name is empty")}
			}
			return t.change(cmd, func(ctx context.Context, admin kvdpb.TenantAdminClient) (*kvdpb.TenantResponse, error) {
				return admin.Change(ctx, &kvdpb.TenantChangeRequest{Name: args[0], NewName: args[1]})
			}, servesWords)
		},
	}
}

func (t tenantCommands) delete() *cobra.Command {
	return &cobra.Command{
		Use: "delete <name>", Short: "Ends a tenant's connections and frees its name; its data stays for a week", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return t.change(cmd, func(ctx context.Context, admin kvdpb.TenantAdminClient) (*kvdpb.TenantResponse, error) {
				return admin.Delete(ctx, &kvdpb.TenantDeleteRequest{Name: args[0]})
			}, func(resp *kvdpb.TenantResponse) string {
				return fmt.Sprintf("Tenant %s is deleted. Its data %s", args[0], keptWords(resp.Tenant.GetTenant(), ""))
			})
		},
	}
}

const numberUsage = "which of several of the name is meant; see kvctl tenant list --deleted"

func (t tenantCommands) undelete() *cobra.Command {
	var settings tenantFlags
	req := &kvdpb.TenantUndeleteRequest{}
	cmd := &cobra.Command{
		Use: "undelete <name>", Short: "Has the tenant serve again that was deleted last under a name", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			req.Name = args[0]
			if req.Settings, err = settings.read(cmd); err != nil {
				return err
			}
			return t.change(cmd, func(ctx context.Context, admin kvdpb.TenantAdminClient) (*kvdpb.TenantResponse, error) {
				return admin.Undelete(ctx, req)
			}, servesWords)
		},
	}
	settings.add(cmd)
	cmd.Flags().StringVar(&req.NewName, "as", "", "under this name")
	cmd.Flags().Uint32Var(&req.Number, "number", 0, numberUsage)
	return cmd
}

func (t tenantCommands) purge() *cobra.Command {
	req := &kvdpb.TenantPurgeRequest{}
	cmd := &cobra.Command{
		Use: "purge <name>", Short: "Throws a deleted tenant away now, for good", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Name = args[0]
			return t.change(cmd, func(ctx context.Context, admin kvdpb.TenantAdminClient) (*kvdpb.TenantResponse, error) {
				return admin.Purge(ctx, req)
			}, func(*kvdpb.TenantResponse) string {
				return fmt.Sprintf("Tenant %s is purged. Members remove its files now, or when they next run.", args[0])
			})
		},
	}
	cmd.Flags().Uint32Var(&req.Number, "number", 0, numberUsage)
	return cmd
}

// tenantFlags are what can be said of a tenant.
type tenantFlags struct {
	port                                           bool
	clientCA, bytes, traffic                       string
	requests, writes, connections, watches, shards uint64
}

func (f *tenantFlags) add(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.BoolVar(&f.port, "port", false, "give it one of --tenant-ports; a new tenant gets one anyway where there is no --tenant-domain")
	flags.StringVar(&f.clientCA, "client-ca", "", "let in only clients with a certificate that this CA has signed, whose common name is their user; '' is none")
	flags.StringVar(&f.bytes, "bytes", "", "its quota, 8GiB at first; here and below 0 is no limit")
	flags.Uint64Var(&f.requests, "requests", 0, "how many operations there may be in a second")
	flags.Uint64Var(&f.writes, "writes", 0, "how many writes there may be in a second")
	flags.StringVar(&f.traffic, "traffic", "", "how much may be written and read in a second, such as 10MiB")
	flags.Uint64Var(&f.connections, "connections", 0, "how many connections it may have at each member, 1000 at first")
	flags.Uint64Var(&f.watches, "watches", 0, "how many watches it may have at each member, 100000 at first")
	flags.Uint64Var(&f.shards, "shards", 0, "into how many shards its users may cut it, 64 at first")
}

// read returns what was given; nil for nothing.
func (f *tenantFlags) read(cmd *cobra.Command) (s *kvdpb.TenantSettings, err error) {
	s = &kvdpb.TenantSettings{}
	some := false
	given := func(flag string) bool {
		some = some || cmd.Flags().Changed(flag)
		return cmd.Flags().Changed(flag)
	}
	if given("port") {
		s.Port = &f.port
	}
	if given("client-ca") {
		if s.ClientCa = []byte{}; f.clientCA != "" {
			if s.ClientCa, err = pemfile.Read(f.clientCA); err != nil {
				return nil, &codedError{cobrautl.ExitBadArgs, fmt.Errorf("--client-ca: %w", err)}
			}
		}
	}
	for _, size := range []struct {
		flag, text string
		to         **uint64
	}{{"bytes", f.bytes, &s.Bytes}, {"traffic", f.traffic, &s.Traffic}} {
		if !given(size.flag) {
			continue
		}
		n, err := humanize.ParseBytes(size.text)
		if err != nil {
			return nil, &codedError{cobrautl.ExitBadArgs, fmt.Errorf("--%s is %q: it has to be a size, such as 2GiB", size.flag, size.text)}
		}
		*size.to = &n
	}
	for _, number := range []struct {
		flag string
		n    *uint64
		to   **uint64
	}{
		{"requests", &f.requests, &s.Requests}, {"writes", &f.writes, &s.Writes}, {"connections", &f.connections, &s.Connections},
		{"watches", &f.watches, &s.Watches}, {"shards", &f.shards, &s.Shards},
	} {
		if given(number.flag) {
			*number.to = number.n
		}
	}
	if !some {
		return nil, nil
	}
	return s, nil
}
