package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"

	"github.com/kvd-io/kvd/internal/base/activity"
	"github.com/kvd-io/kvd/internal/cli/output"
	"github.com/kvd-io/kvd/internal/feature/migrate/client/standby"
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
			reporter := newMoveTeller(cmd, global)
			replicator, err := m.replicator(reporter)
			if err != nil {
				return m.advise(err)
			}
			if m.now.Standby == nil {
				warnIfUsersNeeded(cmd, global.CommandTimeOut, m.source, m.to)
			}
			err = replicator.Run(cmd.Context())
			if errors.Is(err, standby.ErrTakenOver) {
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
func (m *move) replicator(reporter *moveReporter) (*standby.Replicator, error) {
	return standby.Attach(m.source, m.now, standby.Config{
		Standby: m.to, Dir: m.dir, Place: place(), OnProgress: reporter.progress, OnTrouble: reporter.trouble,
	})
}

// moveReporter prints the progress of a migration.
type moveReporter struct {
	out, screen io.Writer
	json        bool
	// quiet suppresses the progress output, so that only errors are printed.
	quiet   bool
	tracker *activity.Tracker
	phase   standby.Phase
	told    time.Time
	// troubled is the time at which the reporter last printed an error.
	troubled   time.Time
	troubledMu sync.Mutex
}

func newMoveTeller(cmd *cobra.Command, global *command.GlobalFlags) *moveReporter {
	return &moveReporter{out: cmd.OutOrStdout(), screen: cmd.ErrOrStderr(), json: global.OutputFormat == "json", tracker: activity.From(cmd.Context())}
}

// say prints a line of text, unless the output format is JSON.
func (t *moveReporter) say(format string, args ...any) {
	if !t.json {
		fmt.Fprintf(t.out, format+"\n", args...)
	}
}

// write prints a value as one line of JSON, if the output format is JSON.
func (t *moveReporter) write(what any) {
	if t.json {
		_ = json.NewEncoder(t.out).Encode(what) // ignore the error: a closed output must not stop the migration
	}
}

// progressJSON is the JSON form of the replicator's progress.
type progressJSON struct {
	Phase standby.Phase `json:"phase"`
	Done  int64         `json:"done"`
	Total int64         `json:"total"`
	Left  float64       `json:"left_seconds"`
}

var phaseWords = map[standby.Phase]string{
	standby.Saving:    "Downloading a snapshot of the source.",
	standby.Copying:   "Copying the snapshot to the standby.",
	standby.Following: "The initial copy is complete. The standby now follows each revision.",
}

func (t *moveReporter) progress(p standby.Progress) {
	if t.quiet {
		return
	}
	changed := p.Phase != t.phase
	if changed {
		t.phase = p.Phase
		t.say("%s", phaseWords[p.Phase])
	}
	switch p.Phase {
	case standby.Saving:
		t.tracker.Bytes("Downloading", p.Done, p.Total)
	case standby.Following:
		t.tracker.Phase(fmt.Sprintf("Revision %d of %d", p.Done, p.Total))
	default:
		t.tracker.Count("Copying", p.Done, p.Total)
	}
	if !changed && time.Since(t.told) < reportInterval {
		return
	}
	t.told = time.Now()
	t.write(progressJSON{p.Phase, p.Done, p.Total, p.Left().Seconds()})
}

// troubleInterval is the minimum time between two printed errors while replication is being
// retried.
const troubleInterval = 5 * time.Second

func (t *moveReporter) trouble(err error) {
	t.troubledMu.Lock()
	defer t.troubledMu.Unlock()
	if time.Since(t.troubled) < troubleInterval {
		return
	}
	t.troubled = time.Now()
	fmt.Fprintf(t.screen, "Retrying: %s\n", output.OneLine(err.Error()))
}
