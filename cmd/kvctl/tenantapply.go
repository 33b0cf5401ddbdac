package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvd-io/kvd/internal/carry"
	"github.com/kvd-io/kvd/internal/tenantspec"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// maxDefinitionBytes limits the file that apply reads.
	maxDefinitionBytes = 64 << 20
	// minTenantTimeout is the least time that export and apply allow for each tenant.
	minTenantTimeout = 30 * time.Second
	// maxConcurrentTenants limits the tenants whose settings are read concurrently.
	maxConcurrentTenants = 8
)

// fleet reads and changes the definitions of many tenants.
type fleet struct {
	client  *clientv3.Client
	admin   kvdpb.TenantAdminClient
	timeout time.Duration
}

func (t tenantCommands) withFleet(cmd *cobra.Command, work func(f fleet, asJSON bool) error) error {
	return withFormat(cmd, t.global, func(_ context.Context, client *clientv3.Client, asJSON bool) error {
		f := fleet{client, kvdpb.NewTenantAdminClient(client.ActiveConnection()), max(t.global.CommandTimeOut, minTenantTimeout)}
		return explainTenants(work(f, asJSON))
	})
}

// inside calls a function with a connection to a tenant, through the host cluster.
func (f fleet) inside(ctx context.Context, name string, work func(context.Context, kvdpb.ShardAdminClient) error) error {
	ctx, cancel := context.WithTimeout(ctx, f.timeout)
	defer cancel()
	conn, err := grpc.NewClient("passthrough:///localhost", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
			stream, err := (&relay{tenant: name}).connect(ctx, f.client)
			if err != nil {
				return nil, err
			}
			near, far := net.Pipe()
			go func() {
				defer far.Close()
				carry.Bytes(far, func(b []byte) error { return stream.Send(&kvdpb.TenantConnectRequest{Data: b}) }, stream.Recv)
			}()
			return near, nil
		}))
	if err != nil {
		return err
	}
	defer conn.Close()
	return work(ctx, kvdpb.NewShardAdminClient(conn))
}

// read returns the definitions of the tenants in service, sorted by name, and the names of deleted
// tenants. It reads the cluster settings of the tenants that withSettings selects.
func (f fleet) read(ctx context.Context, withSettings func(name string) bool) (all []*tenantspec.Tenant, deleted []string, err error) {
	listing, cancel := context.WithTimeout(ctx, f.timeout)
	defer cancel()
	list, err := f.admin.List(listing, &kvdpb.TenantListRequest{Deleted: true})
	if err != nil {
		return nil, nil, err
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxConcurrentTenants)
	for _, s := range list.Tenants {
		if s.GetTenant().GetState() == kvdpb.Tenant_DELETED {
			deleted = append(deleted, s.Tenant.Name)
		}
		if s.Tenant == nil || s.Tenant.State != kvdpb.Tenant_SERVING {
			continue
		}
		t := tenantspec.FromStatus(s)
		if all = append(all, t); withSettings(t.Name) {
			group.Go(func() error { return f.readSettings(ctx, t) })
		}
	}
	err = group.Wait()
	slices.SortFunc(all, func(a, b *tenantspec.Tenant) int { return cmp.Compare(a.Name, b.Name) })
	return all, deleted, err
}

func (f fleet) readSettings(ctx context.Context, t *tenantspec.Tenant) error {
	t.Settings = map[string]string{}
	return f.inside(ctx, t.Name, func(ctx context.Context, tenant kvdpb.ShardAdminClient) error {
		resp, err := tenant.Settings(ctx, &kvdpb.SettingsRequest{})
		if err != nil {
			return fmt.Errorf("cannot read the settings of tenant %s: %w", t.Name, explain(err))
		}
		for _, s := range resp.Settings {
			if s.Set && tenantspec.Managed(s.Name) {
				t.Settings[s.Name] = s.Value
			}
		}
		return nil
	})
}

func (t tenantCommands) export() *cobra.Command {
	return &cobra.Command{
		Use:   "export",
		Short: "Prints the definitions of all tenants as YAML",
		Long: `Prints the name, port, client CA, limits and cluster settings of every tenant, in the format that kvctl tenant apply reads.
The output does not include keys, users, backup settings or deleted tenants.`,
		Example: "  kvctl tenant export > tenants.yaml",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return t.withFleet(cmd, func(f fleet, _ bool) error {
				all, _, err := f.read(cmd.Context(), func(string) bool { return true })
				if err != nil {
					return err
				}
				return tenantspec.Write(cmd.OutOrStdout(), all)
			})
		},
	}
}

func (t tenantCommands) apply() *cobra.Command {
	var path string
	var dryRun, prune bool
	cmd := &cobra.Command{
		Use:   "apply -f <file>",
		Short: "Creates and changes tenants to match a YAML file",
		Long: `Creates and changes tenants to match a file in the format of kvctl tenant export, and prints the differences. Applying the same
file again changes nothing. Tenants that are not in the file are deleted only with --prune.

If a tenant omits port, clientCA, limits or settings, that field stays as it is. Inside limits and settings, an omitted key gets its
default value. If one tenant fails, apply continues with the others, deletes nothing, and exits with code 1.`,
		Example: `  kvctl tenant apply -f tenants.yaml --dry-run
  kvctl tenant apply -f tenants.yaml`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			wanted, err := readDefinitions(path, cmd.InOrStdin())
			if err != nil {
				return &codedError{cobrautl.ExitBadArgs, err}
			}
			return t.withFleet(cmd, func(f fleet, asJSON bool) error {
				current, deleted, err := f.read(cmd.Context(), func(name string) bool {
					one := findDefinition(wanted, name)
					return one != nil && one.Settings != nil
				})
				if err != nil {
					return err
				}
				steps, err := planTenants(current, deleted, wanted, prune)
				if err != nil {
					return err
				}
				if !dryRun {
					err = f.carryOut(cmd.Context(), steps, cmd.ErrOrStderr())
				}
				if asJSON {
					return errors.Join(err, json.NewEncoder(cmd.OutOrStdout()).Encode(map[string]any{"dry_run": dryRun, "changes": steps}))
				}
				showTenantSteps(cmd.OutOrStdout(), steps, dryRun)
				return err
			})
		},
	}
	cmd.Flags().StringVarP(&path, "file", "f", "", "YAML file with the tenants' definitions; - reads standard input")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "print the differences and change nothing")
	cmd.Flags().BoolVar(&prune, "prune", false, "delete tenants that are not in the file; they can be undeleted for seven days")
	return cmd
}

func readDefinitions(path string, in io.Reader) ([]*tenantspec.Tenant, error) {
	if path == "" {
		return nil, errors.New("no file was specified: use -f FILE")
	}
	if path != "-" {
		file, err := os.Open(path)
		if err != nil {
			return nil, err
		}
		defer file.Close()
		in = file
	}
	content, err := io.ReadAll(io.LimitReader(in, maxDefinitionBytes+1))
	if err != nil {
		return nil, err
	}
	if len(content) > maxDefinitionBytes {
		return nil, fmt.Errorf("%s is larger than %d MiB", path, maxDefinitionBytes>>20)
	}
	all, err := tenantspec.Parse(content, parseSetting)
	if err != nil {
		return nil, fmt.Errorf("%s is invalid, so nothing was changed:\n%w", path, err)
	}
	return all, nil
}

// parseSetting applies the members' rules, so that an invalid setting is found before anything
// changes.
func parseSetting(name, text string) (string, error) {
	next, shown, err := clusterstate.ChangeSetting(&kvdpb.ClusterSettings{}, name, text, false)
	if err == nil {
		err = clusterstate.CheckSettings(next)
	}
	return shown.Value, err
}

func findDefinition(all []*tenantspec.Tenant, name string) *tenantspec.Tenant {
	if i := slices.IndexFunc(all, func(t *tenantspec.Tenant) bool { return t.Name == name }); i >= 0 {
		return all[i]
	}
	return nil
}

const (
	actionCreate = "create"
	actionChange = "change"
	actionDelete = "delete"
)

// tenantStep is what apply does to one tenant.
type tenantStep struct {
	Action      string                  `json:"action"`
	Name        string                  `json:"name"`
	Differences []tenantspec.Difference `json:"differences,omitempty"`
	// Error is set if the step failed or was skipped.
	Error string `json:"error,omitempty"`

	change tenantspec.Change
	// vacate is set if another tenant gets this tenant's current port.
	vacate bool
}

// planTenants returns the steps in order. Specific ports come first, so that no automatic choice
// takes one.
func planTenants(current []*tenantspec.Tenant, deleted []string, wanted []*tenantspec.Tenant, prune bool) ([]*tenantStep, error) {
	steps := []*tenantStep{}
	var errs []error
	wanted = slices.Clone(wanted)
	slices.SortStableFunc(wanted, func(a, b *tenantspec.Tenant) int { return cmp.Compare(min(b.PortNumber(), 1), min(a.PortNumber(), 1)) })
	wantedBy := map[uint32]string{}
	for _, t := range wanted {
		if t.PortNumber() != 0 {
			wantedBy[t.PortNumber()] = t.Name
		}
	}
	for _, t := range current {
		other, own := wantedBy[t.PortNumber()], findDefinition(wanted, t.Name)
		if other != "" && other != t.Name && (own == nil || own.Port == nil || *own.Port == "true") {
			errs = append(errs, fmt.Errorf("tenant %s cannot have port %d, which tenant %s keeps", other, t.PortNumber(), t.Name))
		}
	}
	for _, t := range wanted {
		before := findDefinition(current, t.Name)
		step := &tenantStep{Action: actionChange, Name: t.Name, change: tenantspec.Compare(before, t)}
		switch step.Differences = step.change.Differences; {
		case before == nil && slices.Contains(deleted, t.Name):
			errs = append(errs, fmt.Errorf("tenant %s was deleted: run `kvctl tenant undelete %[1]s` to keep its data, or purge it to start empty", t.Name))
		case before == nil:
			step.Action = actionCreate
		case len(step.Differences) == 0:
			continue
		default:
			step.vacate = cmp.Or(wantedBy[before.PortNumber()], t.Name) != t.Name
		}
		steps = append(steps, step)
	}
	for _, t := range current {
		if prune && findDefinition(wanted, t.Name) == nil {
			steps = append(steps, &tenantStep{Action: actionDelete, Name: t.Name})
		}
	}
	if len(errs) > 0 {
		return nil, fmt.Errorf("nothing was changed:\n%w", errors.Join(errs...))
	}
	return steps, nil
}

func (f fleet) carryOut(ctx context.Context, steps []*tenantStep, notes io.Writer) error {
	for _, step := range steps {
		if step.vacate {
			release := tenantspec.Change{Record: &kvdpb.TenantSettings{Port: new(false)}}
			if err := f.take(ctx, &tenantStep{Action: actionChange, Name: step.Name, change: release}, io.Discard); err != nil {
				step.Error = explain(err).Error()
			}
		}
	}
	failed := 0
	for _, step := range steps {
		switch {
		case step.Error != "":
		case step.Action == actionDelete && failed > 0:
			step.Error = "skipped because an earlier change failed"
		default:
			if err := f.take(ctx, step, notes); err != nil {
				step.Error = explain(err).Error()
			}
		}
		if step.Error != "" {
			failed++
		}
	}
	if failed > 0 {
		return fmt.Errorf("%d of %d changes failed: fix the cause and apply the file again", failed, len(steps))
	}
	return nil
}

func (f fleet) take(ctx context.Context, step *tenantStep, notes io.Writer) (err error) {
	calling, cancel := context.WithTimeout(ctx, f.timeout)
	defer cancel()
	var resp *kvdpb.TenantResponse
	switch record := step.change.Record; {
	case step.Action == actionCreate:
		resp, err = f.admin.Create(calling, &kvdpb.TenantCreateRequest{Name: step.Name, Settings: record})
	case step.Action == actionDelete:
		resp, err = f.admin.Delete(calling, &kvdpb.TenantDeleteRequest{Name: step.Name})
	case record != nil:
		resp, err = f.admin.Change(calling, &kvdpb.TenantChangeRequest{Name: step.Name, Settings: record})
	}
	if err == nil {
		err = (&portValue{number: step.change.Record.GetPortNumber()}).verify(resp.GetTenant())
	}
	for _, note := range resp.GetNotes() {
		show(notes, oneLine("tenant "+step.Name+": "+note))
	}
	if err != nil || len(step.change.Settings) == 0 {
		return err
	}
	return f.inside(ctx, step.Name, func(ctx context.Context, tenant kvdpb.ShardAdminClient) error {
		for _, req := range step.change.Settings {
			if _, err := tenant.ChangeSetting(ctx, req); err != nil {
				return err
			}
		}
		return nil
	})
}

func showTenantSteps(w io.Writer, steps []*tenantStep, dryRun bool) {
	for _, step := range steps {
		mark := map[string]string{actionCreate: "+", actionChange: "~", actionDelete: "-"}[step.Action]
		fmt.Fprintf(w, "%s %s tenant %s\n", mark, step.Action, oneLine(step.Name))
		for _, d := range step.Differences {
			if d.From != "" {
				d.To = d.From + " -> " + d.To
			}
			fmt.Fprintf(w, "    %s: %s\n", d.Field, oneLine(d.To))
		}
		if step.Error != "" {
			fmt.Fprintf(w, "    FAILED: %s\n", oneLine(step.Error))
		}
	}
	switch {
	case len(steps) == 0:
		fmt.Fprintln(w, "No changes: the tenants match the file.")
	case dryRun:
		fmt.Fprintln(w, "Dry run: nothing was changed.")
	}
}
