package tenantcmd

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"go.yaml.in/yaml/v3"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
	"github.com/kvd-io/kvd/feature/tenant/tenantspec"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// maxDefinitionBytes limits the size of the file that `kvctl tenant apply` reads.
	maxDefinitionBytes = 64 << 20
	// minTenantTimeout is the minimum timeout per tenant for `kvctl tenant export` and `kvctl
	// tenant apply`.
	minTenantTimeout = 30 * time.Second
)

// NewFleet returns a client for the host cluster's tenants.
func NewFleet(client *clientv3.Client, global *command.GlobalFlags) tenantclient.Fleet {
	return tenantclient.New(client.ActiveConnection(), max(global.CommandTimeOut, minTenantTimeout))
}

func (t tenantCommands) withFleet(cmd *cobra.Command, work func(f tenantclient.Fleet, asJSON bool) error) error {
	if err := t.useFirstEndpoint(cmd); err != nil {
		return err
	}
	return cli.WithFormat(cmd, t.global, func(_ context.Context, client *clientv3.Client, asJSON bool) error {
		return cli.ExplainTenantError(work(NewFleet(client, t.global), asJSON))
	})
}

func (t tenantCommands) export() *cobra.Command {
	return &cobra.Command{
		Use:   "export",
		Short: "Prints the definitions of all tenants as YAML or JSON",
		Long: `Prints the name, port, access settings, limits and cluster settings of every tenant, in the format that kvctl tenant apply reads.
The output does not include keys, users, backup settings or deleted tenants. If the settings of a tenant cannot be read, export
leaves them out and exits with code 1.`,
		Example: "  kvctl tenant export > tenants.yaml",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return t.withFleet(cmd, func(f tenantclient.Fleet, asJSON bool) error {
				current, err := f.Read(cmd.Context(), func(string) bool { return true })
				if err != nil {
					return err
				}
				errs := []error{writeDefinitions(cmd.OutOrStdout(), current.Tenants, asJSON)}
				for _, one := range current.Tenants {
					errs = append(errs, current.Unread[one.Name])
				}
				return errors.Join(errs...)
			})
		},
	}
}

// writeDefinitions prints tenants' definitions. Their JSON form is also valid input for apply.
func writeDefinitions(w io.Writer, tenants []*tenantspec.Tenant, asJSON bool) error {
	if !asJSON {
		return tenantspec.Write(w, tenants)
	}
	var text bytes.Buffer
	var definitions any
	if err := errors.Join(tenantspec.Write(&text, tenants), yaml.Unmarshal(text.Bytes(), &definitions)); err != nil {
		return err
	}
	return json.NewEncoder(w).Encode(definitions)
}

func (t tenantCommands) apply() *cobra.Command {
	var path string
	var dryRun, prune bool
	cmd := &cobra.Command{
		Use:   "apply -f <file>",
		Short: "Creates and changes tenants to match a YAML file",
		Long: `Creates and changes tenants to match a file in the format of kvctl tenant export, and prints the differences. Applying the same
file again changes nothing. Tenants that are not in the file are deleted only with --prune.

If a tenant omits port, clientCA, open, limits or settings, that field stays as it is. Inside limits and settings, an omitted key gets its
default value. If one tenant fails, apply continues with the others, deletes nothing, and exits with code 1.`,
		Example: `  kvctl tenant apply -f tenants.yaml --dry-run
  kvctl tenant apply -f tenants.yaml`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			resume := output.PauseProgress() // the user may be typing the file
			wanted, err := readDefinitions(path, cmd.InOrStdin())
			resume()
			if err != nil {
				return cli.WithExitCode(cobrautl.ExitBadArgs, err)
			}
			return t.withFleet(cmd, func(f tenantclient.Fleet, asJSON bool) error {
				current, err := f.Read(cmd.Context(), func(name string) bool {
					one := tenantclient.Find(wanted, name)
					return one != nil && one.Settings != nil
				})
				if err != nil {
					return err
				}
				steps, err := tenantclient.Plan(current, wanted, prune)
				if err != nil {
					return fmt.Errorf("nothing was changed:\n%w", err)
				}
				err = applySteps(cmd, f, current, steps, dryRun)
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

// parseSetting validates and normalizes a cluster setting with the same code as the members, so
// that an invalid setting is found before anything is changed.
func parseSetting(name, text string) (string, error) {
	next, shown, err := clusterstate.ChangeSetting(&kvdpb.ClusterSettings{}, name, text, false)
	if err == nil {
		err = clusterstate.CheckSettings(next)
	}
	return shown.Value, err
}

func applySteps(cmd *cobra.Command, f tenantclient.Fleet, current tenantclient.Current, steps []*tenantclient.Step, dryRun bool) error {
	failed := 0
	if dryRun {
		for _, step := range steps {
			if err := current.Unread[step.Name]; err != nil {
				step.Error, failed = err.Error(), failed+1
			}
		}
	} else {
		failed = f.Apply(cmd.Context(), steps, NotePrinter(cmd))
	}
	if failed > 0 {
		return fmt.Errorf("%d of %d changes failed: fix the cause and apply the file again", failed, len(steps))
	}
	return nil
}

// NotePrinter returns a function that prints the cluster's warnings about a step.
func NotePrinter(cmd *cobra.Command) func(*tenantclient.Step) {
	return func(step *tenantclient.Step) {
		for _, note := range step.Notes {
			output.Note(cmd.ErrOrStderr(), output.OneLine("tenant "+step.Name+": "+note))
		}
	}
}

func showTenantSteps(w io.Writer, steps []*tenantclient.Step, dryRun bool) {
	for _, step := range steps {
		mark := map[string]string{tenantclient.Create: "+", tenantclient.Change: "~", tenantclient.Delete: "-"}[step.Action]
		fmt.Fprintf(w, "%s %s tenant %s\n", mark, step.Action, output.OneLine(step.Name))
		for _, d := range step.Differences {
			if d.From != "" {
				d.To = d.From + " -> " + d.To
			}
			fmt.Fprintf(w, "    %s: %s\n", d.Field, output.OneLine(d.To))
		}
		if step.Error != "" {
			fmt.Fprintf(w, "    FAILED: %s\n", output.OneLine(step.Error))
		}
	}
	switch {
	case len(steps) == 0:
		fmt.Fprintln(w, "No changes: the tenants match the file.")
	case dryRun:
		fmt.Fprintln(w, "Dry run: nothing was changed.")
	}
}
