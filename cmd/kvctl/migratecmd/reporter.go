package migratecmd

import (
	"encoding/json"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/internal/activity"
)

// moveReporter prints the progress of a migration.
type moveReporter struct {
	out, screen io.Writer
	json        bool
	// quiet suppresses the progress output, so that only errors are printed.
	quiet   bool
	tracker *activity.Tracker
	phase   migrateclient.Phase
	told    time.Time
	// troubled is the time at which the reporter last printed an error.
	troubled   time.Time
	troubledMu sync.Mutex
}

func newMoveReporter(cmd *cobra.Command, global *command.GlobalFlags) *moveReporter {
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

// reportInterval is how often progress is printed.
const reportInterval = time.Second

// writeProgress is like write, but prints at most one line per reportInterval unless always is set.
func (t *moveReporter) writeProgress(progress any, always bool) {
	if always || time.Since(t.told) >= reportInterval {
		t.told = time.Now()
		t.write(progress)
	}
}

// progressJSON is the JSON form of the replicator's progress.
type progressJSON struct {
	Phase migrateclient.Phase `json:"phase"`
	Done  int64               `json:"done"`
	Total int64               `json:"total"`
	Left  float64             `json:"left_seconds"`
}

var phaseWords = map[migrateclient.Phase]string{
	migrateclient.Saving:    "Downloading a snapshot of the source.",
	migrateclient.Copying:   "Copying the snapshot to the standby.",
	migrateclient.Following: "The initial copy is complete. The standby now follows each revision.",
}

func (t *moveReporter) progress(p migrateclient.Progress) {
	if t.quiet {
		return
	}
	changed := p.Phase != t.phase
	if changed {
		t.phase = p.Phase
		t.say("%s", phaseWords[p.Phase])
	}
	switch p.Phase {
	case migrateclient.Saving:
		t.tracker.Bytes("Downloading", p.Done, p.Total)
	case migrateclient.Following:
		t.tracker.Phase(fmt.Sprintf("Revision %d of %d", p.Done, p.Total))
	default:
		t.tracker.Count("Copying", p.Done, p.Total)
	}
	t.writeProgress(progressJSON{p.Phase, p.Done, p.Total, p.Left().Seconds()}, changed)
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
