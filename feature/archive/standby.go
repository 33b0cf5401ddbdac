package archive

import (
	"fmt"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// The timeline of a standby has two more kinds of markers: one with the source's cluster ID, and
// one for each gap, in which the standby's timestamps do not show the source's revision. The marker
// of a gap that lasts is replaced when the gap ends.
const (
	sourceFormat = WriterMarkerPrefix + "source-%016x"
	gapFormat    = WriterMarkerPrefix + "gap-%d-%d-%d-%d"
)

// SourceMarker returns the name of the marker for a standby's source.
func SourceMarker(cluster uint64) string { return fmt.Sprintf(sourceFormat, cluster) }

// Source returns the ID of the cluster whose history a standby has written to the timeline, or 0.
func (c *Catalog) Source() (cluster uint64) {
	for _, name := range c.Markers {
		if _, err := fmt.Sscanf(name, sourceFormat, &cluster); err == nil {
			return cluster
		}
	}
	return 0
}

// GapMarker returns the name of the marker for a standby's gap.
func GapMarker(g *kvdpb.StandbyGap) string {
	return fmt.Sprintf(gapFormat, g.After, g.FromMs, g.Until, g.UntilMs)
}

// StandbyGaps parses the markers of gaps among the given names.
func StandbyGaps(names []string) (all []*kvdpb.StandbyGap) {
	for _, name := range names {
		g := &kvdpb.StandbyGap{}
		if _, err := fmt.Sscanf(name, gapFormat, &g.After, &g.FromMs, &g.Until, &g.UntilMs); err == nil && GapMarker(g) == name {
			all = append(all, g)
		}
	}
	return all
}

// checkGaps returns an error if a time is within a gap of the standby that wrote the timeline.
func (c *Catalog) checkGaps(at time.Time) error {
	for _, g := range StandbyGaps(c.Markers) {
		if g.FromMs < at.UnixMilli() && (g.UntilMs == 0 || at.UnixMilli() < g.UntilMs) {
			return StandbyGapError(g, at)
		}
	}
	return nil
}

// StandbyGapError explains why a time within a standby's gap cannot be resolved.
func StandbyGapError(g *kvdpb.StandbyGap, at time.Time) error {
	moment := func(revision, ms int64) string {
		return fmt.Sprintf("%s (revision %d)", time.UnixMilli(ms).In(at.Location()).Format(timeFormat), revision)
	}
	why := "has not completed its first copy"
	switch {
	case g.FromMs == 0 && g.UntilMs != 0:
		why = "completed its first copy at " + moment(g.Until, g.UntilMs)
	case g.FromMs != 0 && g.UntilMs == 0:
		why = "has not been current since " + moment(g.After, g.FromMs)
	case g.FromMs != 0:
		why = "was not current between " + moment(g.After, g.FromMs) + " and " + moment(g.Until, g.UntilMs)
	}
	return fmt.Errorf("cannot tell which revision the source had at %s: the standby %s. Give a revision or another time", at.Format(timeFormat), why)
}
