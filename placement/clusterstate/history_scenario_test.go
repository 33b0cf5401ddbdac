package clusterstate

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// historyScenario simulates package placement: it records a timestamp in every second that has
// writes, and raises the history floor every minute.
type historyScenario struct {
	t        *testing.T
	s        *State
	clock    time.Time
	revision int64
}

// TestHistoryRetentionObeysCompactionsSettingsAndNoSpaceAlarm checks how much history is retained,
// on a manual clock. The commands are:
//
//	write minutes=M per-second=N  writes N revisions per second for M minutes
//	idle minutes=M                lets M minutes pass without writes
//	set-clock seconds=N           sets the clock forward, or back if N is negative
//	compact [back=N]              compacts up to N revisions before the newest
//	keep seconds=N                sets history-seconds
//	full, room                    raises or clears the NOSPACE alarm
//	at hh:mm:ss                   prints the revisions that were the newest at that time
func TestHistoryRetentionObeysCompactionsSettingsAndNoSpaceAlarm(t *testing.T) {
	p := &historyScenario{t: t, s: historyState(t), clock: time.Date(2026, 12, 23, 8, 0, 0, 0, time.UTC), revision: 10}
	datadriven.RunTest(t, "testdata/history", func(t *testing.T, d *datadriven.TestData) string { return p.run(d) })
}

func (p *historyScenario) run(d *datadriven.TestData) string {
	number := func(name string, n int64) int64 {
		d.MaybeScanArgs(p.t, name, &n)
		return n
	}
	alarm := &kvdpb.Alarm{Member: 1, Type: kvdpb.Alarm_NO_SPACE, Cause: kvdpb.Alarm_DISK}
	switch d.Cmd {
	case "write", "idle":
		for second := range 60 * number("minutes", 0) {
			p.clock = p.clock.Add(time.Second)
			if n := number("per-second", 0); n > 0 {
				p.revision += n
				want(p.t, none, do(p.s, &kvdpb.KeepHistory{Revision: p.revision, UnixMillis: p.clock.UnixMilli()}))
			}
			if second%60 == 59 {
				want(p.t, none, do(p.s, &kvdpb.KeepHistory{Floor: p.s.View(nil, 1).NextFloor(p.clock)}))
			}
		}
	case "set-clock":
		p.clock = p.clock.Add(time.Duration(number("seconds", 0)) * time.Second)
	case "compact":
		want(p.t, none, do(p.s, &kvdpb.CompactHistory{Revision: p.revision - number("back", 0)}))
	case "keep":
		want(p.t, none, p.s.Apply(&kvdpb.PlacementCommand{Epoch: p.s.Own.Epoch, Command: &kvdpb.PlacementCommand_SetClusterSettings{
			SetClusterSettings: &kvdpb.SetClusterSettings{Version: p.s.Elastic.settingsVersion,
				Settings: &kvdpb.ClusterSettings{HistorySeconds: proto.Uint32(uint32(number("seconds", 0)))}}}}))
	case "full":
		want(p.t, none, do(p.s, &kvdpb.RaiseAlarm{Alarm: alarm}))
	case "room":
		want(p.t, none, do(p.s, &kvdpb.ClearAlarm{Alarm: alarm}))
	case "at":
		tod, err := time.Parse(time.TimeOnly, d.CmdArgs[0].Key)
		require.NoError(p.t, err)
		y, m, day := p.clock.Date()
		var out strings.Builder
		at := time.Date(y, m, day, tod.Hour(), tod.Minute(), tod.Second(), 0, time.UTC)
		for _, m := range p.s.View(nil, 1).At(at.UnixMilli(), p.clock.UnixMilli()) {
			fmt.Fprintf(&out, "revision %d\n", m.Revision)
		}
		return out.String()
	default:
		return "unknown command"
	}
	return p.reach()
}

func (p *historyScenario) reach() string {
	v := p.s.View(nil, 1)
	since := "?"
	if m, ok := v.Times().Of(v.HistoryFloor()); ok {
		since = time.UnixMilli(m.UnixMillis).UTC().Format(time.TimeOnly)
	}
	return fmt.Sprintf("%s: revision %d, compacted at %d, kept from %d of %s\n",
		p.clock.Format(time.TimeOnly), p.revision, v.CompactRevision, v.HistoryFloor(), since)
}
