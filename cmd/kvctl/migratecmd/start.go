package migratecmd

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"

	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const startHelp = `Makes the cluster at --endpoints, which must be new, a standby of a live etcd or kvd cluster. The
command copies all keys with their history, leases and users, and then replicates every new
revision. The standby serves reads and rejects writes. If the source has no authentication, a secured
cluster keeps its own users, and you can add more before the cutover.

The command runs until you stop it, and retries automatically after failures. Run it again from any
machine to resume. If the source has compacted revisions that the standby still needs, the command
copies the differences instead.

Only one process replicates to a standby at a time: the one that was started last.`

func newMigrateStartCommand(global *command.GlobalFlags) *cobra.Command {
	var m *move
	cmd := &cobra.Command{
		Use:   "start --from <URLs>",
		Short: "Makes the cluster a standby of a live source and keeps it in sync",
		Long:  startHelp,
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := m.connect(cmd); err != nil {
				return err
			}
			defer m.close()
			if m.now.Standby.GetFollower() != nil {
				return fmt.Errorf("the members follow the source themselves, so this command is not needed: see `%s`", m.cluster.Command("standby status"))
			}
			reporter := newMoveReporter(cmd, global)
			replicator, err := m.replicator(reporter)
			if err != nil {
				return m.advise(err)
			}
			if m.now.Standby == nil {
				warnIfUsersNeeded(cmd, global.CommandTimeOut, m.source, m.to)
			}
			err = replicator.Run(cmd.Context())
			if errors.Is(err, migrateclient.ErrTakenOver) {
				// Another process has taken over replication. Exit with success. Otherwise a
				// supervisor would restart this process, and it would take replication back from
				// the other one.
				if now, asked := kvdpb.NewStandbyAdminClient(m.to.ActiveConnection()).Status(cmd.Context(),
					&kvdpb.StandbyStatusRequest{}); asked == nil && now.Standby == nil {
					reporter.say("The cluster has taken the source's place after revision %d.", now.GetOrigin().GetRevision())
				} else {
					reporter.say("Another command has taken over replication to the standby. Run %s to see its progress.",
						m.cluster.Command("migrate status"))
				}
				return nil
			}
			if cmd.Context().Err() != nil {
				reporter.say("Stopped. Run the same command again to resume.")
				return err
			}
			return m.advise(err)
		},
	}
	m = newMove(cmd, global)
	m.addDir(cmd)
	return cmd
}

// replicator returns the replicator from the source to the standby.
func (m *move) replicator(reporter *moveReporter) (*migrateclient.Replicator, error) {
	return migrateclient.Attach(m.source, m.now, migrateclient.Config{
		Standby: m.to, Dir: m.dir, Place: place(), OnProgress: reporter.progress, OnTrouble: reporter.trouble,
	})
}
