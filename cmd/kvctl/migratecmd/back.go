package migratecmd

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/feature/migrate/fence"
	"github.com/kvd-io/kvd/feature/migrate/replay"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const backHelp = `Replicates the kvd cluster at --endpoints to an etcd cluster, so that you can roll back a migration.
Each kvd revision becomes one etcd revision with the same number, keys, versions and leases. The
command runs until you stop it, and resumes where it left off when you run it again.

The etcd cluster must be the original source of the migration, or be restored from a kvd snapshot.
It must accept writes, and cannot reject those of other clients. The first run therefore requires
--clients-moved.

If kvd has authentication enabled, the etcd must have it enabled too, and receives kvd's users and
roles. The etcd is compacted as kvd is. If replication fails, "kvctl status" reports the reason until
it resumes or you run this command with --abandon.

With --switch, the command cuts over to etcd once etcd has caught up. Proxies ("kvd proxy") switch
to etcd automatically, and kvd rejects writes from then on. Repeating a finished rollback changes
nothing.`

func newMigrateBackCommand(global *command.GlobalFlags) *cobra.Command {
	to := otherSide{flag: "to"}
	var turn, abandon bool
	var settings replay.RollbackConfig
	cmd := &cobra.Command{
		Use:   "back --to <URLs> [--switch]",
		Short: "Keeps an etcd cluster in sync with kvd, for rollback",
		Long:  backHelp,
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			cmd.SilenceUsage = true
			if abandon {
				return abandonRollback(cmd, global)
			}
			etcd, err := to.connect(cmd, global)
			if err != nil {
				return err
			}
			defer etcd.Close()
			kvd, err := cli.Connect(cmd, global)
			if err != nil {
				return err
			}
			defer kvd.Close()
			if turn && !settings.ClientsMoved {
				if err := checkRejectsClients(cmd.Context(), kvd); err != nil {
					return err
				}
			}
			reporter := &backReporter{moveReporter: newMoveReporter(cmd, global), waited: time.Now()}
			settings.From, settings.To, settings.OnProgress, settings.OnTrouble = kvd, etcd, reporter.tell, reporter.trouble
			if pair, err := tls.LoadX509KeyPair(to.cert, to.key); err == nil {
				settings.CertUser = pair.Leaf.Subject.CommonName
			}
			if !turn {
				return replay.RunRollback(cmd.Context(), settings)
			}
			last, err := replay.Turn(cmd.Context(), settings)
			if errors.Is(err, replay.ErrClosed) {
				return &alwaysPrintedError{fmt.Errorf("%w\nnext: run this command again to finish the rollback, or `%s` for the alternatives",
					err, cli.SelectedCluster(cmd).Command("migrate status"))}
			}
			if err == nil {
				reporter.say("The etcd has taken over after revision %d. kvd no longer accepts writes.", last)
			}
			return err
		},
	}
	to.addFlags(cmd, "the etcd cluster")
	cmd.Flags().BoolVar(&turn, "switch", false, "cut over to etcd once it has caught up")
	cmd.Flags().BoolVar(&settings.Force, "force", false, "lift the etcd's fence even if this cluster did not raise it, for example after a recovery")
	cmd.Flags().IntVar(&settings.MaxTxnOps, "max-txn-ops", 0, "the etcd cluster's --max-txn-ops, if it is not 128")
	cmd.Flags().BoolVar(&settings.ClientsMoved, "clients-moved", false, "confirm that no client can write to the etcd, except through a kvd proxy")
	cmd.Flags().BoolVar(&settings.AllowWeakerAuth, "allow-weaker-auth", false, "do not copy users and roles, even if the etcd admits clients that kvd denies")
	cmd.Flags().StringVar(&settings.Dir, "dir", "", "directory for the temporary snapshots from which users are read (default: the system's)")
	cmd.Flags().BoolVar(&abandon, "abandon", false, "remove a stopped or lost rollback from the cluster's status, and exit")
	cmd.MarkFlagsMutuallyExclusive("abandon", "switch")
	return cmd
}

// abandonRollback removes the last report of `migrate back` from the cluster.
func abandonRollback(cmd *cobra.Command, global *command.GlobalFlags) error {
	kvd, err := cli.Connect(cmd, global)
	if err != nil {
		return err
	}
	defer kvd.Close()
	ctx, cancel := context.WithTimeout(cmd.Context(), global.CommandTimeOut)
	defer cancel()
	_, err = kvdpb.NewStandbyAdminClient(kvd.ActiveConnection()).Tell(ctx, &kvdpb.StandbyTellRequest{Rollback: &kvdpb.RollbackReport{}})
	if err == nil {
		newMoveReporter(cmd, global).say("The cluster's status no longer reports a rollback. %s", abandonAdvice(fence.Read(ctx, kvd)))
	}
	return err
}

// abandonAdvice says what to do with the etcd, given the result of reading kvd's fence.
func abandonAdvice(state fence.State, err error) string {
	switch {
	case err != nil:
		return "The etcd is unchanged; keep it running until `migrate status` shows that it has not taken over."
	case state.Stands():
		return "This cluster is fenced, so the etcd may have taken over: keep it running, and see `migrate status`."
	}
	return "The etcd is unchanged; stop it if you no longer need it."
}

// backReporter prints the progress of `migrate back`.
type backReporter struct {
	*moveReporter
	caught bool
	// waited is when the command started, or last said that the etcd is behind.
	waited time.Time
}

func (t *backReporter) tell(p replay.RollbackProgress) {
	t.tracker.Phase(fmt.Sprintf("Revision %d of %d", p.Reached, p.Current))
	if !t.caught && p.CaughtUp {
		t.caught = true
		t.say("The etcd has caught up to revision %d.", p.Reached)
	}
	if !t.caught && time.Since(t.waited) > 15*time.Second {
		t.waited = time.Now()
		t.say("The etcd is %d revisions behind. If that number does not fall, reduce the writes to kvd.", p.Current-p.Reached)
	}
	t.writeProgress(p, false)
}
