package output

import (
	"fmt"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// maxGapLines is how many of a standby's latest gaps are shown.
const maxGapLines = 5

// StandbyLines describes a standby that follows its source, as lines with a name, a tab and a text.
func StandbyLines(r *kvdpb.StandbyReport) (lines []string) {
	line := func(name, format string, args ...any) {
		lines = append(lines, name+"\t"+OneLine(fmt.Sprintf(format, args...)))
	}
	at := func(ms int64) string { return FormatTime(time.UnixMilli(ms)) }
	if r.LagMs < 0 {
		line("Lag", "unknown; at revision %d", r.Revision)
	} else {
		line("Lag", "at most %s; at revision %d", FormatSeconds(r.LagMs/1000+1), r.Revision)
	}
	if r.RestorableFromMs == 0 {
		line("Restorable", "no point in time yet")
	} else {
		line("Restorable", "from %s, except in gaps", at(r.RestorableFromMs+999))
	}
	for i, g := range r.Gaps {
		until, lost := "now", ""
		if g.UntilMs != 0 {
			until = fmt.Sprintf("%s (revision %d)", at(g.UntilMs+999), g.Until)
		}
		if g.LastLost != 0 {
			lost = fmt.Sprintf("; the source compacted revisions %d to %d before they arrived", g.FirstLost, g.LastLost)
		}
		if g.FromMs != 0 && i >= len(r.Gaps)-maxGapLines {
			line("Gap", "from %s (revision %d) to %s%s", at(g.FromMs), g.After, until, lost)
		}
	}
	return lines
}
