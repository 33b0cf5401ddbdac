package admincmd

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/feature/admin"
	"github.com/kvd-io/kvd/internal/activity"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// defaultTimeout limits the planning, and separately the recovery.
	defaultTimeout = 10 * time.Minute
	// connectTimeout allows for a member that was just restarted, and has yet to notice that there
	// is no quorum.
	connectTimeout = 30 * time.Second
)

const help = `Restores quorum after members were permanently lost. Every shard, the cluster state and every tenant
continues from its best surviving replica. Shards that have kept their quorum keep their writes.

Omit --lost if all members were restored from volume snapshots and have the file recovery.signal.

All other members must be running, with this release or a newer one. The lost members must not
respond, and can never rejoin. The command shows its plan first: which key ranges are intact, may lack
writes, or have no replica left. While it runs, all members and tenants stop serving.

If only a part of a transaction has survived, that part is reverted before clients are served, and the
plan lists its keys. If that cannot be done exactly, the command changes nothing unless you add --partial.

The command can be interrupted and repeated. It requires the root role if authentication is enabled.
With -w json, the output is the RecoveryPlan message of kvd's API. See docs/recovery.md.`

type recovery struct {
	request     kvdpb.RecoverRequest
	partial     string
	dryRun, yes bool
}

// NewRecoverCommand returns the command kvctl recover.
func NewRecoverCommand(global *command.GlobalFlags) *cobra.Command {
	r := &recovery{}
	cmd := &cobra.Command{
		Use:   "recover [--lost NAME,...]",
		Short: "Restores quorum after members were permanently lost, after showing a plan",
		Long:  help,
		Example: `  kvctl recover --lost m2,m5 --dry-run
  kvctl recover --lost m2,m5`,
		Args:    cobra.NoArgs,
		GroupID: cli.RecoveryGroupID,
		RunE:    func(cmd *cobra.Command, _ []string) error { return r.run(cmd, global) },
	}
	flags := cmd.Flags()
	flags.StringSliceVar(&r.request.Lost, "lost", nil, "names or IDs of the members that will never run again")
	flags.BoolVar(&r.dryRun, "dry-run", false, "show the plan and change nothing")
	flags.BoolVar(&r.yes, "yes", false, "do not ask for confirmation")
	flags.BoolVar(&r.request.AllowEmpty, "allow-empty", false, "continue without the key ranges and tenants that have no replica left")
	flags.BoolVar(&r.request.AllowCorrupt, "allow-corrupt", false, "rebuild a key range from a corrupt replica if no intact one is left")
	flags.StringVar(&r.partial, "partial", "refuse", "what to do if partial transactions cannot be reverted exactly: "+
		"refuse, rewind (revert all writes after the last whole revision) or keep (serve the data as it is)")
	return cmd
}

func (r *recovery) run(cmd *cobra.Command, global *command.GlobalFlags) error {
	terminal, _ := cmd.InOrStdin().(*os.File)
	choice, valid := kvdpb.PartialChoice_value["PARTIAL_"+strings.ToUpper(r.partial)]
	r.request.Partial = kvdpb.PartialChoice(choice)
	switch {
	case !valid:
		return cli.WithExitCode(cobrautl.ExitBadArgs, errors.New("--partial must be refuse, rewind or keep"))
	case slices.Contains(r.request.Lost, ""):
		return cli.WithExitCode(cobrautl.ExitBadArgs, errors.New("--lost needs the names of the lost members, separated by commas"))
	case !slices.Contains([]string{"simple", "table", "json"}, global.OutputFormat):
		return cli.WithExitCode(cobrautl.ExitBadFeature, errors.New("unsupported output format: use simple or json"))
	case !r.dryRun && !r.yes && (terminal == nil || !output.IsTerminal(terminal)):
		return cli.WithExitCode(cobrautl.ExitBadArgs,
			errors.New("cannot ask for confirmation without a terminal: use --yes to proceed, or --dry-run to see the plan"))
	}
	cmd.SilenceUsage = true
	conn, err := connect(cmd, global)
	if err != nil {
		return err
	}
	defer conn.Close()
	cli.SetDefaultTimeout(cmd, global, defaultTimeout)
	err = r.recover(cmd, global, kvdpb.NewRecoveryAdminClient(conn.ActiveConnection()))
	if status.Code(err) == codes.Unimplemented {
		return errors.New("this endpoint cannot recover the cluster, because it runs an older release or belongs to a tenant: " +
			"restart all surviving members with this release, which needs no quorum, and use an endpoint of the host cluster")
	}
	return cli.ExplainError(err)
}

// connect returns a client for one member, because that member coordinates all steps.
func connect(cmd *cobra.Command, global *command.GlobalFlags) (*clientv3.Client, error) {
	deadline := time.Now().Add(connectTimeout)
	conn, err := cli.Connect(cmd, global)
	for (cli.IsTimeout(err) || errors.Is(err, rpctypes.ErrNoLeader)) && time.Now().Before(deadline) && timeutil.Sleep(cmd.Context(), time.Second) {
		conn, err = cli.ConnectQuietly(cmd, global)
	}
	if errors.Is(err, rpctypes.ErrNoLeader) {
		return nil, fmt.Errorf("cannot log in without quorum (%w): check the password. With --auth-token=jwt, "+
			"use a client certificate or restart this member with --auth-token=simple. If authentication is disabled, omit --user", err)
	}
	if err != nil || len(conn.Endpoints()) == 1 {
		return conn, err
	}
	config, err := cli.ClientConfig(cmd, global)
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	conn.SetEndpoints(config.Endpoints[max(slices.Index(cli.ReachEach(cmd.Context(), *config, global.DialTimeout), nil), 0)])
	return conn, nil
}

func (r *recovery) recover(cmd *cobra.Command, global *command.GlobalFlags, client kvdpb.RecoveryAdminClient) error {
	ctx, cancel := context.WithTimeout(cmd.Context(), global.CommandTimeOut)
	defer cancel()
	planned, err := admin.PlanRecovery(ctx, client, &r.request)
	if err != nil {
		return err
	}
	asJSON, text := global.OutputFormat == "json", cmd.OutOrStdout()
	if asJSON {
		text = cmd.ErrOrStderr()
	}
	text = output.AboveProgress(text)
	plan := planned.Plan
	shown := describePlan(plan)
	fmt.Fprint(text, shown)
	refusal := admin.CheckConsent(plan, &r.request, "--partial")
	switch begun := planned.Phase != kvdpb.RecoverResponse_PLANNED; {
	case r.dryRun && planned.Phase == kvdpb.RecoverResponse_DONE:
		fmt.Fprintln(text, "\nThis recovery is complete.")
	case r.dryRun && begun:
		fmt.Fprintln(text, "\nThis recovery is in progress. Run the command without --dry-run to wait for it.")
	case r.dryRun:
		fmt.Fprintln(text, "\nThis was a dry run. Nothing was changed.")
	case !begun && refusal != nil:
		return fmt.Errorf("nothing was changed, because %s", output.OneLine(refusal.Error()))
	case !begun && !r.yes && !confirm(cmd, text):
		return errors.New("not confirmed: nothing was changed")
	default:
		if plan, err = r.carryOut(cmd.Context(), global.CommandTimeOut, client); err != nil {
			return err
		}
		if final := describePlan(plan); final != shown {
			fmt.Fprint(text, "\nThe cluster has changed since the plan was shown. This plan was carried out:\n\n", final)
		}
		fmt.Fprint(text, describeResult(plan, cli.SelectedCluster(cmd)))
	}
	if asJSON {
		return output.WriteJSON(output.AboveProgress(cmd.OutOrStdout()), plan)
	}
	return nil
}

func confirm(cmd *cobra.Command, to io.Writer) bool {
	fmt.Fprintln(to)
	defer output.PauseProgress()()
	fmt.Fprintf(cmd.ErrOrStderr(), "Recover the cluster%s? This cannot be undone. Type yes to continue: ", cli.InContext(cmd))
	answer, _ := bufio.NewReader(cmd.InOrStdin()).ReadString('\n') // no input is no consent
	return strings.EqualFold(strings.TrimSpace(answer), "yes")
}

func (r *recovery) carryOut(ctx context.Context, timeout time.Duration, client kvdpb.RecoveryAdminClient) (*kvdpb.RecoveryPlan, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	tracker := activity.From(ctx)
	const outcome = "The members either finish the recovery or resume unchanged. Run the command again to continue."
	tracker.SetOutcome(outcome)
	return admin.Recover(ctx, client, &r.request, func(resp *kvdpb.RecoverResponse) {
		phase := map[kvdpb.RecoverResponse_Phase]string{
			kvdpb.RecoverResponse_PAUSING: "Pausing the members", kvdpb.RecoverResponse_COMMITTING: "Rebuilding the shards",
			kvdpb.RecoverResponse_RESUMING: "Starting the shards",
		}[resp.Phase]
		tracker.SetOutcome(outcome)
		if resp.WaitingFor != "" {
			waiting := output.OneLine(resp.WaitingFor)
			phase += " (waiting for " + waiting + ")"
			tracker.SetOutcome("The recovery is waiting for " + waiting + ". Start any member that is down, or add it to --lost, and run the command again.")
		}
		tracker.Phase(phase)
	})
}
