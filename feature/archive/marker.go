package archive

import (
	"fmt"
)

// WriterMarkerPrefix begins the names of markers, which are empty files in a timeline's directory.
const WriterMarkerPrefix = "mark-"

const (
	writerFormat     = WriterMarkerPrefix + "writer-%016x-%016x-%d-%d-%d-%d"
	preferenceFormat = WriterMarkerPrefix + "preferred-%d-%d-%d"
)

// TimelineWriter is the marker that a member stores before it writes to a timeline, from level 7
// on. Times are in milliseconds since 1970.
type TimelineWriter struct {
	// Incarnation identifies the cluster or tenant. Host identifies a tenant's host cluster, and is
	// 0 for other clusters.
	Incarnation, Host uint64
	// Parent is the number of the cluster's previous timeline plus one, or 0 if that is unknown.
	Parent int
	// AfterMs is the latest time in the other timelines when this one began, or 0 if that is
	// unknown. It does not depend on the new writer's clock.
	AfterMs int64
	// StartedMs is when the writer started. The cluster state records it first.
	StartedMs int64
	// Inherited is the last revision that the cluster had itself written to the parent timeline, or
	// 0 if that is unknown.
	Inherited int64
}

// Name returns the marker's path relative to its timeline's directory.
func (w TimelineWriter) Name() string {
	return fmt.Sprintf(writerFormat, w.Incarnation, w.Host, w.Parent, w.AfterMs, w.StartedMs, w.Inherited)
}

// TimelineWriters parses the writers' markers among the given names.
func TimelineWriters(names []string) (all []TimelineWriter) {
	for _, name := range names {
		var w TimelineWriter
		_, err := fmt.Sscanf(name, writerFormat, &w.Incarnation, &w.Host, &w.Parent, &w.AfterMs, &w.StartedMs, &w.Inherited)
		if err == nil && w.Name() == name {
			all = append(all, w)
		}
	}
	return all
}

// WriterOf combines the markers of a timeline's writers. It returns zero if there are none.
func WriterOf(c *Catalog) (sum TimelineWriter) {
	for _, w := range TimelineWriters(c.Markers) {
		if w.StartedMs >= sum.StartedMs {
			sum.Incarnation, sum.Host, sum.StartedMs = w.Incarnation, w.Host, w.StartedMs
		}
		sum.Parent, sum.AfterMs = max(sum.Parent, w.Parent), max(sum.AfterMs, w.AfterMs)
		sum.Inherited = max(sum.Inherited, w.Inherited)
	}
	return sum
}

// preference is the marker with which an operator chooses a timeline. Only the one with the highest
// serial counts. When the choice was made, newest was the highest number of a timeline, and untilMs
// the latest time in the other timelines.
type preference struct {
	serial, newest int
	untilMs        int64
}

func (p preference) name() string {
	return fmt.Sprintf(preferenceFormat, p.serial, p.newest, p.untilMs)
}

func parsePreference(name string) (p preference, ok bool) {
	_, err := fmt.Sscanf(name, preferenceFormat, &p.serial, &p.newest, &p.untilMs)
	return p, err == nil && p.name() == name
}
