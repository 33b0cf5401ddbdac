package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/cheggaaa/pb/v3"
	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"

	"github.com/kvd-io/kvd/cmd/internal/migrate/standby"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const startHelp = `Makes the cluster at --endpoints, which must be new, a standby of a live etcd or kvd cluster. The
command copies all keys with their history, leases and users, and then replicates every new
revision. The standby serves reads and rejects writes.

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
			if m.now.Standby == nil && m.now.Origin != nil {
				return m.advise(&standby.NoStandbyError{Origin: m.now.Origin})
			}
			teller := newMoveTeller(cmd, global)
			carrier, err := m.carrier(teller)
			if err != nil {
				return err
			}
			err = carrier.Run(cmd.Context())
			teller.end()
			if errors.Is(err, standby.ErrTakenOver) {
				// No failure: whoever starts this again on failures would take the standby back.
				if now, asked := kvdpb.NewStandbyAdminClient(m.to.ActiveConnection()).Status(cmd.Context(), &kvdpb.StandbyStatusRequest{}); asked == nil && now.Standby == nil {
					teller.say("The cluster has taken the source's place after revision %d.", now.GetOrigin().GetRevision())
				} else {
					teller.say("Another command has taken over replication to the standby. Run %s to see its progress.",
						m.cluster.Command("migrate status"))
				}
				return nil
			}
			if cmd.Context().Err() != nil {
				teller.say("Stopped. Run the same command again to resume.")
				return err
			}
			return m.advise(err)
		},
	}
	m = newMove(cmd, global)
	m.addDir(cmd)
	return cmd
}

// carrier is what brings the source to the standby.
func (m *move) carrier(teller *moveTeller) (*standby.Carrier, error) {
	from, err := m.reader()
	if err != nil {
		return nil, err
	}
	return standby.New(standby.Config{
		Source: from, Name: m.name(), Standby: m.to, Dir: m.dir, Place: place(), OnProgress: teller.progress, OnTrouble: teller.trouble,
	})
}

// moveTeller tells how far a move is.
type moveTeller struct {
	out, screen  io.Writer
	json, person bool
	// quiet tells of trouble only.
	quiet bool
	bar   *pb.ProgressBar
	phase standby.Phase
	told  time.Time
	// troubled is when trouble was told last.
	troubled time.Time
}

func newMoveTeller(cmd *cobra.Command, global *command.GlobalFlags) *moveTeller {
	t := &moveTeller{out: cmd.OutOrStdout(), screen: cmd.ErrOrStderr(), json: global.OutputFormat == "json"}
	t.person = !t.json && terminal(t.screen)
	return t
}

// say tells people something.
func (t *moveTeller) say(format string, args ...any) {
	if !t.json {
		fmt.Fprintf(t.out, format+"\n", args...)
	}
}

// write tells programs something.
func (t *moveTeller) write(what any) {
	if t.json {
		_ = json.NewEncoder(t.out).Encode(what) // a reader that has gone does not stop the move
	}
}

// progressJSON is how far a carrier is, for programs.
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

func (t *moveTeller) progress(p standby.Progress) {
	if t.quiet {
		return
	}
	changed := p.Phase != t.phase
	if changed {
		t.phase = p.Phase
		t.end()
		t.say("%s", phaseWords[p.Phase])
	}
	if t.person && p.Phase != standby.Following {
		t.draw(p.Done, p.Total, p.Phase == standby.Saving)
		return
	}
	if !changed && time.Since(t.told) < tellInterval {
		return
	}
	t.told = time.Now()
	t.write(progressJSON{p.Phase, p.Done, p.Total, p.Left().Seconds()})
	if t.person {
		fmt.Fprintf(t.screen, "\rRevision %d of %d ", p.Done, p.Total)
	}
}

// draw moves a bar, which tells the time that is left as well.
func (t *moveTeller) draw(done, total int64, bytes bool) {
	if !t.person {
		return
	}
	if t.bar == nil {
		t.bar = pb.New64(total).Set(pb.Bytes, bytes).SetWriter(t.screen).Start()
	}
	t.bar.SetTotal(max(done, total)).SetCurrent(done)
}

// end leaves the line of a bar.
func (t *moveTeller) end() {
	switch {
	case t.bar != nil:
		t.bar.Finish()
		t.bar = nil
	case t.person && !t.told.IsZero():
		fmt.Fprintln(t.screen)
	}
}

// troubleInterval is how often people hear of what is tried again.
const troubleInterval = 5 * time.Second

func (t *moveTeller) trouble(err error) {
	if time.Since(t.troubled) < troubleInterval {
		return
	}
	t.troubled = time.Now()
	fmt.Fprintf(t.screen, "Retrying: %s\n", oneLine(err.Error()))
}
