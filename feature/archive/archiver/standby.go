package archiver

import (
	"context"
	"fmt"
	"slices"
	"sort"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
)

// A standby whose members follow the source is backed up like any other cluster, with two
// additions. Its shards may be ahead of its revision, so the log waits for that. And its timeline
// has markers for the source and for the gaps.

// migrating reports whether the cluster is the standby of a migration or a restore.
func migrating(v *clusterstate.View) bool { return v.Standby() != nil && v.Standby().Follower == nil }

// watchWhole calls Config.Watch, but passes on only revisions that the whole cluster has reached.
// It returns ErrCompacted before it would pass on a revision that a standby has lost.
func (a *Archiver) watchWhole(ctx context.Context, from int64, fn func([]*mvccpb.Event, int64) error) error {
	passed := from - 1
	return a.cfg.Watch(ctx, from, func(events []*mvccpb.Event, upto int64) error {
		// Changed does not report each of a standby's revisions.
		for delay := timeutil.NewBackoff(2*time.Millisecond, time.Second); ; {
			v := a.cfg.View()
			if v.Standby().GetFollower() == nil {
				return fn(events, upto)
			}
			if lost := v.LastLost(); passed < lost {
				return fmt.Errorf("%w at the standby's source up to revision %d", ErrCompacted, lost)
			}
			passed = max(passed, min(upto, v.WindowEnd-1))
			n := sort.Search(len(events), func(i int) bool { return events[i].Kv.ModRevision > passed })
			if err := fn(events[:n], passed); err != nil || passed >= upto {
				return err
			}
			events = events[n:]
			if !delay.Wait(ctx) {
				return ctx.Err()
			}
		}
	})
}

// markStandby brings the timeline's markers in line with the standby's source and gaps. It runs
// before each log file, so that no file claims to cover a time within an unmarked gap.
func (w *writer) markStandby(ctx context.Context) error {
	v := w.a.cfg.View()
	if err := w.checkHistory(); err != nil {
		return err
	}
	var wanted []string
	if b := v.Standby(); b != nil {
		wanted = append(wanted, archive.SourceMarker(b.Source))
		for _, g := range b.Gaps {
			wanted = append(wanted, archive.GapMarker(g))
		}
	}
	var outdated []string
	for _, g := range archive.StandbyGaps(w.standbyMarkers) {
		if name := archive.GapMarker(g); g.UntilMs == 0 && !slices.Contains(wanted, name) {
			outdated = append(outdated, name)
			if o := v.Origin(); o != nil && o.Revision != g.After { // the cutover has ended the gap
				g.Until, g.UntilMs = o.Revision, o.AtMs
				wanted = append(wanted, archive.GapMarker(g))
			}
		}
	}
	for _, name := range wanted {
		if slices.Contains(w.standbyMarkers, name) {
			continue
		}
		if err := w.store.Put(ctx, w.timeline.Prefix()+name, strings.NewReader(""), 0); err != nil {
			return fmt.Errorf("store a marker of the standby: %w", err)
		}
		w.standbyMarkers = append(w.standbyMarkers, name)
	}
	for _, name := range outdated {
		if err := w.store.Remove(ctx, w.timeline.Prefix()+name); err != nil {
			return fmt.Errorf("remove a marker of the standby: %w", err)
		}
		w.standbyMarkers = slices.DeleteFunc(w.standbyMarkers, func(other string) bool { return other == name })
	}
	return nil
}
