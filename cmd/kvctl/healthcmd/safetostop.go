package healthcmd

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// safePollInterval is the polling interval of --wait.
const safePollInterval = time.Second

// errNotSafe makes `member safe-to-stop` exit with code 1, after the reason has been printed.
var errNotSafe = errors.New("not safe to stop")

// safeToStopQuery queries whether members are safe to stop.
type safeToStopQuery struct {
	statusQuery *statusQuery
	req         *kvdpb.SafeToStopRequest
}

// NewSafeToStopCommand returns `kvctl member safe-to-stop`.
func NewSafeToStopCommand(global *command.GlobalFlags) *cobra.Command {
	var wait, forGood bool
	var waitTimeout time.Duration
	cmd := &cobra.Command{
		Use:   "safe-to-stop <member>...",
		Short: "Checks whether members are safe to stop without losing quorum",
		Long: `Checks whether the given members are safe to stop now, all at once. They are safe to stop if every
shard keeps a quorum of replicas that are running and up to date. Run this command before each step
of a rolling restart, rolling upgrade or member replacement.

With --for-good, checks whether the cluster can permanently lose the members and their disks. With
-w json, the output is the SafeToStopResponse message of kvd's API.
` + cli.MemberHelp + `

Exit codes: 0 safe, 1 not safe or --wait timed out, 2 status unknown.`,
		Example: `  kvctl member safe-to-stop m2 --wait && ssh m2 systemctl restart kvd`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				client, err := cli.Connect(cmd, global) // like other commands, report endpoint errors first
				if err != nil {
					return err
				}
				defer client.Close()
				return cli.WithExitCode(cobrautl.ExitBadArgs, errors.New("safe-to-stop requires at least one member name or ID"))
			}
			a, err := newStatusQuery(cmd, global)
			if err != nil {
				return err
			}
			if f := global.OutputFormat; f != "simple" && f != "table" && f != "json" {
				return cli.WithExitCode(cobrautl.ExitBadFeature, errors.New("unsupported output format: use simple or json"))
			}
			q := &safeToStopQuery{a, &kvdpb.SafeToStopRequest{Members: args, ForGood: forGood}}
			if !wait {
				waitTimeout = 0
			}
			response, err := q.until(cmd, waitTimeout)
			if response == nil {
				return err
			}
			if global.OutputFormat == "json" {
				err = output.WriteJSON(cmd.OutOrStdout(), response)
			} else {
				err = q.show(cmd, response, wait)
			}
			if err != nil || response.Safe {
				return err
			}
			cmd.SilenceErrors = true
			return cli.WithExitCode(cobrautl.ExitError, errNotSafe)
		},
	}
	cmd.Flags().BoolVar(&wait, "wait", false, "wait until the members are safe to stop")
	cmd.Flags().DurationVar(&waitTimeout, "wait-timeout", 5*time.Minute, "maximum time to wait with --wait")
	cmd.Flags().BoolVar(&forGood, "for-good", false, "assume that the members and their disks are permanently lost")
	return cmd
}

// until polls until the members are safe to stop, the timeout passes, or waiting cannot help. It
// returns the last response, or an error if there was none.
func (q *safeToStopQuery) until(cmd *cobra.Command, waitTimeout time.Duration) (last *kvdpb.SafeToStopResponse, err error) {
	ctx, said := cmd.Context(), ""
	for ends := time.Now().Add(waitTimeout); ; {
		response, failed := q.query(ctx)
		if response != nil {
			last = response
		}
		if response != nil && (response.Safe || response.Hopeless) || final(failed) || time.Now().Add(safePollInterval).After(ends) {
			return last, failed
		}
		why := response.GetWhy()
		if failed != nil {
			why = failed.Error()
		}
		if why != said {
			said = why
			fmt.Fprintf(cmd.ErrOrStderr(), "waiting: %s\n", output.OneLine(why))
		}
		if !timeutil.Sleep(ctx, safePollInterval) {
			return last, ctx.Err()
		}
	}
}

// final reports whether an error is permanent, so that retrying the request cannot help.
func final(err error) bool {
	var refused refusedError
	return errors.As(err, &refused)
}

func (q *safeToStopQuery) query(ctx context.Context) (*kvdpb.SafeToStopResponse, error) {
	return firstWithMajority(ctx, q.statusQuery, func(ctx context.Context, conn *grpc.ClientConn) (*kvdpb.SafeToStopResponse, error) {
		return kvdpb.NewShardAdminClient(conn).SafeToStop(ctx, q.req)
	}, func(r *kvdpb.SafeToStopResponse) (bool, uint32) { return r.Majority, 0 })
}

func (q *safeToStopQuery) show(cmd *cobra.Command, response *kvdpb.SafeToStopResponse, waited bool) error {
	yes := "no"
	if response.Safe {
		yes = "yes"
	}
	text := fmt.Sprintf("%s: %s\n", yes, output.OneLine(response.Why))
	if !response.Safe && !waited && !response.Hopeless {
		again := cli.SelectedCluster(cmd).Command("member safe-to-stop --wait")
		if q.req.ForGood {
			again += " --for-good"
		}
		for _, member := range q.req.Members {
			again += " " + output.ShellWord(member)
		}
		text += fmt.Sprintf("next: wait until it is safe:\n        %s\n", output.OneLine(again))
	}
	_, err := fmt.Fprint(cmd.OutOrStdout(), text)
	return err
}
