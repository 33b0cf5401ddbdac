package backupcmd

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	backupclient "github.com/kvd-io/kvd/feature/archive/client"
)

func newBackupListCommand(global *command.GlobalFlags) *cobra.Command {
	var from ReadFlags
	cmd := &cobra.Command{
		Use:   "list <url>",
		Short: "Lists a backup's present and former tenants, and the times that can be restored",
		Long: `Lists the restorable periods of the cluster and of each tenant, and the periods in which all of them can be rebuilt together.
It needs no cluster. It reads the host cluster's log files, but no snapshots; use "backup verify" to check the content.
If a tenant is selected, only that tenant is listed.`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			cmd.SilenceUsage = true
			if format := global.OutputFormat; format != "simple" && format != "table" && format != "json" {
				return cli.WithExitCode(cobrautl.ExitBadFeature, errors.New("unsupported output format: use simple or json"))
			}
			ctx, stop := cli.UntilInterrupted(cmd)
			defer stop()
			b, err := from.open(ctx, args[0], backupclient.Selection{}, cmd.ErrOrStderr())
			if err != nil {
				return err
			}
			t, err := from.findTenant(ctx, b, string(cli.SelectedCluster(cmd)), time.Time{}, cmd.ErrOrStderr())
			if err != nil {
				return err
			}
			o, err := b.Overview(ctx)
			if o == nil {
				return err
			}
			if err != nil {
				err = fmt.Errorf("the list may be incomplete: %w", err)
			}
			if t != nil {
				o.Only(t.Name)
			}
			for _, p := range o.Parts {
				for _, name := range p.Corrupt {
					output.LinePrinter(cmd.ErrOrStderr())("Warning: %s in %s is corrupt. The times that need it are not listed.", name, p.URL)
				}
			}
			if global.OutputFormat == "json" {
				return errors.Join(err, json.NewEncoder(cmd.OutOrStdout()).Encode(o))
			}
			return errors.Join(err, showOverview(cmd.OutOrStdout(), o))
		},
	}
	from.Add(cmd.Flags())
	return cmd
}

func showOverview(out io.Writer, o *backupclient.Overview) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "NAME\tFROM\tTO\tURL")
	rows := func(name, url string, periods []backupclient.Period) {
		shown := false
		for _, p := range periods {
			// Round the start up and the end down to whole seconds, so that both printed times can
			// be restored.
			if from, to := p.From.Add(time.Second-1).Truncate(time.Second), p.To.Truncate(time.Second); !from.After(to) {
				fmt.Fprintf(w, "%s\t%s\t%s\t%s\n", output.OneLine(name), output.FormatTime(from.Local()), output.FormatTime(to.Local()), output.OneLine(url))
				shown = true
			}
		}
		if !shown {
			fmt.Fprintf(w, "%s\t-\t-\t%s\n", output.OneLine(name), output.OneLine(url))
		}
	}
	for _, p := range o.Parts {
		switch {
		case p.Tenant == "":
			p.Tenant = "(cluster)"
		case p.Former:
			p.Tenant += " (former)"
		}
		rows(p.Tenant, p.URL, p.Periods)
	}
	if len(o.Parts) > 1 && o.Parts[0].Tenant == "" {
		rows("(all together)", "", o.Complete)
	}
	return w.Flush()
}
