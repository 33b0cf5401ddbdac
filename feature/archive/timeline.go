package archive

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// PointInTime pairs a revision with a time at which that revision was the cluster's current one.
type PointInTime struct {
	Revision int64
	Time     time.Time
}

const (
	// maxClockSkew is how far the recorded time may go backward from one revision to the next and
	// still be treated as clock skew between members.
	maxClockSkew = 2 * time.Second
	// timeFormat is the format of times in error messages.
	timeFormat = "2006-01-02 15:04:05 MST"
)

// UnclearError means that the backup cannot determine which revision was current at the time At.
type UnclearError struct {
	At time.Time
	// Between lists the intervals of the backup's history that contain the requested time. Each
	// interval takes two elements: its start, followed by its end.
	Between []PointInTime
}

func (e *UnclearError) Error() string {
	var places []string
	for i := 0; i+1 < len(e.Between); i += 2 {
		a, b := e.Between[i], e.Between[i+1]
		places = append(places, fmt.Sprintf("revision %d at %s and revision %d at %s",
			a.Revision, a.Time.In(e.At.Location()).Format(timeFormat), b.Revision, b.Time.In(e.At.Location()).Format(timeFormat)))
	}
	return fmt.Sprintf("cannot tell which revision was current at %s: that time is between %s. Give a revision instead",
		e.At.Format(timeFormat), strings.Join(places, ", and also between "))
}

// At returns the revision that was current at the given time. The result is accurate to about a
// second.
func (c *Catalog) At(ctx context.Context, from Place, at time.Time) (int64, error) {
	moments, err := c.pointsAround(ctx, from, at)
	if err != nil {
		return 0, err
	}
	return findRevision(moments, at, c.complete)
}

// complete reports whether the log has every revision in (after, to].
func (c *Catalog) complete(after, to int64) bool { return c.Reach(after+1) >= to }

// pointsAround returns the (revision, time) pairs that are needed to find the revision at the
// given time. It takes one pair from each file name, and more precise pairs from the content of the
// log files near that time.
func (c *Catalog) pointsAround(ctx context.Context, from Place, at time.Time) ([]PointInTime, error) {
	var moments []PointInTime
	for _, b := range c.Bases {
		moments = append(moments, PointInTime{b.Revision, b.Time})
	}
	order := c.inOrder()
	slices.SortStableFunc(order, func(a, b Log) int { return cmp.Or(cmp.Compare(a.To, b.To), a.Time.Compare(b.Time)) })
	before := time.Time{}
	for _, l := range order {
		moments = append(moments, PointInTime{l.To, l.Time})
		low, high := before, l.Time
		before = l.Time
		if high.Before(low) {
			low, high = high, low
		}
		if l.Empty() || at.Before(low.Add(-maxClockSkew)) || at.After(high.Add(maxClockSkew)) {
			continue
		}
		err := readLog(ctx, from, c.Timeline, l, func(f *kvdpb.ArchiveFrame) error {
			for _, m := range f.GetBlock().GetMoments() {
				moments = append(moments, PointInTime{m.Revision, time.UnixMilli(m.AtMs)})
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return moments, nil
}

// findRevision returns the revision that was current at the given time. The callback "whole" must
// report whether the backup has every revision in the range (after, to].
func findRevision(moments []PointInTime, at time.Time, whole func(after, to int64) bool) (int64, error) {
	if len(moments) == 0 {
		return 0, fmt.Errorf("the backup is empty")
	}
	slices.SortFunc(moments, func(a, b PointInTime) int { return cmp.Or(cmp.Compare(a.Revision, b.Revision), a.Time.Compare(b.Time)) })
	for i := 1; i < len(moments); i++ {
		if before := moments[i-1].Time; moments[i].Time.Before(before) && before.Sub(moments[i].Time) <= maxClockSkew {
			moments[i].Time = before
		}
	}
	readings := make([]int64, len(moments))
	for i, m := range moments {
		readings[i] = m.Time.UnixMilli()
	}
	unclear := &UnclearError{At: at}
	var found []int64
	var outside error
	uncertain := false
	for _, in := range timeutil.IntervalsAt(readings, at.UnixMilli(), time.Now().UnixMilli()) {
		a, b := moments[max(in.From, 0)], moments[min(in.To, len(moments)-1)]
		switch {
		case in.From < 0 && in.To < len(moments):
			outside = fmt.Errorf("the backup begins at %s, with revision %d", b.Time.In(at.Location()).Format(timeFormat), b.Revision)
			continue
		case in.From == len(moments)-1 && at.After(a.Time):
			outside = fmt.Errorf("the backup ends at %s, with revision %d; leave out the time to restore that state",
				a.Time.In(at.Location()).Format(timeFormat), a.Revision)
			continue
		}
		unclear.Between = append(unclear.Between, a, b)
		found = append(found, a.Revision)
		wrongClock := in.To > in.From+1 && (in.From < 0 || a.Revision != b.Revision)
		missing := at.After(a.Time) && !whole(a.Revision, b.Revision)
		uncertain = uncertain || wrongClock || missing
	}
	found = slices.Compact(found)
	switch {
	case uncertain || len(found) > 1:
		return 0, unclear
	case len(found) == 0:
		return 0, outside
	}
	return found[0], nil
}
