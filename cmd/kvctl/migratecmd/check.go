package migratecmd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/datadir/space"
	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/internal/textutil"
)

const checkHelp = `Runs preflight checks on the source and the destination cluster. It reports how much data there is
to copy, how long the copy will take, whether it fits the destination's disks, quota and limits,
what will change or stay behind, and any blockers. It changes nothing.

Exit codes: 0 ready to migrate, 1 the migration is blocked.`

func newMigrateCheckCommand(global *command.GlobalFlags) *cobra.Command {
	var m *move
	cmd := &cobra.Command{
		Use:   "check --from <URLs>",
		Short: "Runs preflight checks for a migration, without changing anything",
		Long:  checkHelp,
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := m.connect(cmd); err != nil {
				return err
			}
			defer m.close()
			plan, err := m.look(cmd.Context())
			if err != nil {
				return m.advise(err)
			}
			plan.judge()
			if global.OutputFormat == "json" {
				err = json.NewEncoder(cmd.OutOrStdout()).Encode(plan)
			} else {
				err = plan.show(cmd.OutOrStdout())
			}
			if err == nil && len(plan.Against) > 0 {
				cmd.SilenceErrors = true
				return cli.WithExitCode(cobrautl.ExitError, errors.New("the migration is blocked"))
			}
			return err
		},
	}
	m = newMove(cmd, global)
	m.addDir(cmd)
	return cmd
}

// look queries the source and the destination cluster for the data that the preflight checks need.
func (m *move) look(ctx context.Context) (*movePlan, error) {
	short, cancel := context.WithTimeout(ctx, m.global.CommandTimeOut+migrateclient.RateSample)
	defer cancel()
	p := &movePlan{Source: migrateclient.SourceCheck{Endpoints: migrateclient.SourceName(m.source)}, Dir: m.dir, cluster: m.cluster, from: m.from}
	if err := p.Source.Read(short, m.source); err != nil {
		return nil, fmt.Errorf("source cluster: %w", err)
	}
	if err := p.Standby.Read(short, m.to, m.now); err != nil {
		return nil, fmt.Errorf("destination cluster: %w", err)
	}
	if err := p.Source.FindOversized(ctx, m.source, m.now.Capabilities.GetMaxRequestBytes()); err != nil {
		return nil, fmt.Errorf("source cluster: %w", err)
	}
	if p.Standby.Auth && !p.Source.Auth {
		ctx, cancel := context.WithTimeout(ctx, m.global.CommandTimeOut)
		defer cancel()
		p.Access, _ = migrateclient.ReadAccess(ctx, m.source, m.to) // judgeAccess reports a missing result
	}
	p.DirFree = -1
	if disks, err := space.Measure(m.dir); err == nil {
		p.DirFree = disks[0].Free
	}
	return p, nil
}

// movePlan is the result of `migrate check`, and its JSON output. Unknown numbers are -1.
type movePlan struct {
	Source  migrateclient.SourceCheck      `json:"source"`
	Standby migrateclient.DestinationCheck `json:"standby"`
	// Dir holds the snapshot during the copy, and DirFree is its free space.
	Dir     string  `json:"dir"`
	DirFree int64   `json:"dir_free_bytes"`
	Seconds float64 `json:"copy_seconds"`
	// Against lists the problems that block the migration. Differs lists what will behave
	// differently after it.
	Against []string `json:"against"`
	Differs []string `json:"differs"`
	// Access is set if only the destination has authentication enabled.
	Access *migrateclient.Access `json:"access,omitempty"`

	cluster textutil.CommandTarget
	from    otherSide
}

// show prints the plan in human-readable form.
func (p *movePlan) show(out io.Writer) error {
	columns := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	line := func(name, format string, args ...any) {
		fmt.Fprintf(columns, "%s\t%s\n", name, output.OneLine(fmt.Sprintf(format, args...)))
	}
	s, b := &p.Source, &p.Standby
	kind := "etcd"
	if s.Kvd {
		kind = "kvd, compatible with etcd"
	}
	line("Source", "%s %s at %s", kind, strings.Join(slices.Compact(slices.Sorted(slices.Values(s.Versions))), " and "), s.Endpoints)
	line("", "%s, %s (%s with free pages), %s, auth %s",
		output.FormatCount(s.Keys, "key"), output.FormatSize(s.InUse), output.FormatSize(s.Bytes), output.FormatCount(s.Leases, "lease"), onOff(s.Auth))
	line("", "revision %d, history from revision %d, %s writes per second", s.Revision, s.Beginning, output.FormatRate(s.WritesPerSecond))
	line("Cluster", "%s, level %d, %s free", output.FormatCount(b.Members, "member"), b.Level, output.FormatSize(b.Free))
	if b.Tolerance != nil {
		line("", "survives %s", output.FormatCount(b.Failures, "member failure"))
	}
	line("Copy", "about %s, staged in %s (%s free)", output.FormatSeconds(int64(p.Seconds)), p.Dir, output.FormatSize(p.DirFree))
	line("Switch", "clients cannot write for %s", pauseWords(s.Kvd))
	if err := columns.Flush(); err != nil {
		return err
	}
	var text strings.Builder
	list := func(title string, lines []string) {
		if len(lines) > 0 {
			text.WriteString("\n" + title + "\n")
		}
		for _, l := range lines {
			text.WriteString("- " + output.OneLine(l) + "\n")
		}
	}
	list("What will change", p.Differs)
	list("What is not copied", s.LeftBehind)
	list("Blockers", p.Against)
	if len(p.Against) == 0 {
		from := output.OneLine(s.Endpoints + p.from.credentialFlags("from"))
		text.WriteString("\nNo blockers found. Next: " + p.cluster.Command("migrate start --from %s", from) + "\n")
	}
	_, err := io.WriteString(out, text.String())
	return err
}

func onOff(on bool) string {
	if on {
		return "on"
	}
	return "off"
}

func pauseWords(kvd bool) string {
	if kvd {
		return "about 10 s"
	}
	return "1 to 3 s"
}
