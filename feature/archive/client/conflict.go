package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// ErrConflict means that a cluster and its copy have both written to a backup, so the operator must
// choose a timeline.
var ErrConflict = errors.New("several timelines ran at the same time")

// ErrBranched means that a backup continues in a timeline that a copy of the cluster may have
// written, so the operator must choose a timeline.
var ErrBranched = errors.New("the backup has branched")

// newestFirst returns the timelines that hold data, in reverse order.
func newestFirst(lines []*archive.Catalog) []*archive.Catalog {
	lines = slices.DeleteFunc(slices.Clone(lines), archive.TimelineEmpty)
	slices.Reverse(lines)
	return lines
}

// selectTimelines makes b read the named one of a cluster's timelines, or the default ones if name
// is empty.
func (b *Backup) selectTimelines(all []*archive.Catalog, name string) {
	if b.tree, b.chosen = archive.NewTimelineTree(all), name != ""; b.chosen {
		b.Timelines = slices.DeleteFunc(newestFirst(all), func(c *archive.Catalog) bool { return c.Timeline.String() != name })
	} else {
		b.Timelines, b.conflict = newestFirst(b.tree.Default()), b.tree.Conflict()
		if len(b.conflict) == 0 {
			b.conflict = b.tree.Unconfirmed()
			b.branched = len(b.conflict) > 0
		}
	}
}

// followHost selects the tenant's timelines that belong to the host cluster's selected ones.
func (t *Tenant) followHost(all []*archive.Catalog) {
	host := t.host
	t.selectTimelines(all, "")
	t.inheritTwins(host.tree)
	if t.twinned || !host.chosen && host.tree.Preferred() == nil {
		return
	}
	history := append(host.tree.Lineage(host.Timelines[0]), host.Timelines...)
	kept := slices.DeleteFunc(slices.Clone(all), host.tree.ForeignHost(history))
	current := slices.DeleteFunc(slices.Clone(kept), host.tree.ForeignHost(host.Timelines[:1]))
	// A copy that kept its incarnation ID leaves an overlap. The tenant's preference decides.
	if len(t.tree.Overlapping(current)) == 0 {
		t.Timelines, t.conflict = newestFirst(kept), nil
	}
}

// inheritConflict applies a conflict in the host cluster's backup to the tenant's backup b. An idle
// tenant's own files show the conflict up to a minute later.
func (b *Backup) inheritConflict(ctx context.Context, host store.Store) {
	lines, err := archive.TimelinesOf(ctx, host, b.ID())
	if err != nil {
		return
	}
	tree := archive.NewTimelineTree(lines)
	b.inheritTwins(tree)
	if len(tree.Conflict()) > 0 {
		b.requireChoice()
	}
}

// inheritTwins requires a choice for the tenant's backup b if its newest timeline began while the
// host cluster had a twin. Choosing the host cluster's timeline does not identify the tenant's.
func (b *Backup) inheritTwins(host *archive.TimelineTree) {
	lines := newestFirst(b.tree.All())
	if b.twinned = len(lines) > 1 && len(lines[0].Bases) > 0 && host.TwinsRan(lines[0].Bases[0].Time, idleGrace); b.twinned {
		b.requireChoice()
	}
}

// requireChoice puts all timelines in conflict, unless the operator has chosen one.
func (b *Backup) requireChoice() {
	if len(b.Timelines) > 1 && (len(b.conflict) == 0 || b.branched) && b.tree.Preferred() == nil {
		b.conflict, b.branched = b.tree.All(), false
	}
}

// mayBeOfTwin reports whether a twin of the host cluster's selected timeline may have written the
// end of the tenant's backup. Only the host cluster's records then show whose tenant it is.
func (t *Tenant) mayBeOfTwin() bool {
	return t.End().Add(-idleGrace).UnixMilli() <= archive.TimelineEndMs(t.host.tree.Twins(t.host.Timelines[0]))
}

// unambiguous returns ErrConflict or ErrBranched, with the choices, if the operator has to choose a
// timeline.
func (b *Backup) unambiguous() error {
	if len(b.conflict) == 0 {
		return nil
	}
	var choices strings.Builder
	for _, c := range slices.Backward(b.Timelines) {
		choices.WriteString(archive.DescribeTimelines([]*archive.Catalog{c}))
		w := archive.WriterOf(c)
		if w.Incarnation != 0 {
			fmt.Fprintf(&choices, ", incarnation %016x", w.Incarnation)
		}
		if w.Parent != 0 {
			fmt.Fprintf(&choices, ", branched from %04d", w.Parent-1)
		}
	}
	if b.branched {
		return fmt.Errorf("%w in %s after --force-new-cluster, a recovery or a start from an older disk, "+
			"so a copy of the cluster may have written its end. Choose the real cluster's timeline:%s\n"+
			"To record the choice, run `kvctl backup prefer` with that URL and --timeline", ErrBranched, b.Where, choices.String())
	}
	if slices.ContainsFunc(b.conflict, func(c *archive.Catalog) bool { return b.twinned || len(b.tree.Twins(c)) > 0 }) {
		choices.WriteString("\nThe copy may have taken over the older timeline. If in doubt, restore both and compare the data.")
	}
	return fmt.Errorf("%w in %s (%s), because a copy of the cluster wrote to its backup. Choose one:%s\n"+
		"To record the choice, stop the copy's backup and run `kvctl backup prefer` with that URL and --timeline",
		ErrConflict, b.Where, archive.TimelineNames(b.conflict), choices.String())
}

// undisputed reports whether all conflicting timelines descend from c, so that c is not a copy's.
func (b *Backup) undisputed(c *archive.Catalog) bool {
	return c == b.Timelines[len(b.Timelines)-1] ||
		!slices.ContainsFunc(b.conflict, func(other *archive.Catalog) bool { return !slices.Contains(b.tree.Lineage(other), c) })
}

// checkBranches rejects a point in timeline c that another cluster may have written after the real
// cluster had left c. That applies if the operator has chosen a branch of c, or if a copy may have
// taken over c.
func (b *Backup) checkBranches(c *archive.Catalog, p archive.Point) error {
	for _, newer := range b.Timelines[:slices.Index(b.Timelines, c)] {
		left := len(b.conflict) == 0 || archive.SameIncarnation(c, newer)
		if left && b.tree.Concurrent(c, newer) && b.tree.AfterBranch(c, newer, p) {
			return fmt.Errorf("%w, and only %s has that point, so it may hold a copy's data. "+
				"Choose another point, or name the timeline:%s", ErrConflict, c.Timeline, archive.DescribeTimelines(b.Timelines))
		}
	}
	return nil
}

// checkInherited rejects newest, the last configuration in lines, if a copy of the cluster may have
// changed the backup's target or keys in it after the chosen timeline.
func (b *Backup) checkInherited(ctx context.Context, lines []*archive.Catalog, newest *kvdpb.ArchiveConfig) error {
	if !b.chosen || lines[0] == b.Timelines[0] || !slices.Contains(b.tree.Unconfirmed(), lines[0]) {
		return nil
	}
	own, err := b.configAt(ctx, time.Time{})
	if err != nil {
		return err
	}
	target := newest.Settings[targetSetting]
	if newest.Settings[keysSetting] != own.Settings[keysSetting] || target != "" && target != own.Settings[targetSetting] {
		return fmt.Errorf("%w, and timeline %s has another target or other keys; see `kvctl backup prefer --help`", ErrBranched, lines[0].Timeline)
	}
	return nil
}

// withSuccessors returns the selected timelines and the later ones of the same cluster, newest
// first. It leaves out the timelines of copies.
func (b *Backup) withSuccessors() ([]*archive.Catalog, error) {
	lines := b.tree.Default()
	if len(b.tree.Overlapping(b.tree.All())) > 0 {
		later := b.tree.Succession(b.Timelines[0])
		if slices.Contains(lines, b.Timelines[0]) {
			later = slices.DeleteFunc(later, func(c *archive.Catalog) bool { return !slices.Contains(lines, c) })
		}
		if found := b.tree.Overlapping(later); len(found) > 0 {
			return nil, fmt.Errorf("%w after the chosen one (%s)", ErrConflict, archive.TimelineNames(found))
		}
		lines = append(b.tree.Lineage(b.Timelines[0]), later[1:]...)
	}
	return newestFirst(lines), b.unlisted
}

// Prefer records in the storage that the timeline that b was opened with is the cluster's own, and
// does the same for the tenants. It removes nothing, and can be repeated with another timeline.
func (b *Backup) Prefer(ctx context.Context, say Printer) error {
	if b.unlisted != nil {
		return fmt.Errorf("nothing was changed: %w", b.unlisted)
	}
	host, _, isTenant := b.AsTenant()
	overlap := len(b.tree.Overlapping(b.tree.All())) > 0
	succession := slices.DeleteFunc(b.tree.Succession(b.Timelines[0]), archive.TimelineEmpty)
	switch {
	case b.twinned: // an idle tenant's timelines need not overlap
	case isTenant && !overlap && b.tree.Preferred() == nil && len(b.tree.Unconfirmed()) == 0:
		return fmt.Errorf("nothing was changed: the tenant's own timelines need no choice. Choose the host cluster's timeline in %s", host)
	case len(succession) > 1 && !archive.Branches(succession[0], succession[1]):
		return fmt.Errorf("nothing was changed: timeline %s has ended, and the same cluster has continued it in %s. Name the cluster's last timeline",
			b.Timelines[0].Timeline, archive.TimelineNames(succession[1:]))
	case len(b.tree.All()) == 1:
		say("There is only one timeline in %s, so nothing was changed.", b.Where)
		return nil
	}
	tenants, err := b.Tenants(ctx, "")
	if err != nil {
		return err
	}
	markers, undecided := []string{b.tree.Preference(b.Timelines[0])}, []error(nil)
	for _, t := range tenants {
		if err := t.unambiguous(); err != nil {
			undecided = append(undecided, fmt.Errorf("tenant %s needs a choice of its own: %w", t.Name, err))
		} else if len(t.tree.All()) > 1 {
			markers = append(markers, t.dir+t.tree.Preference(t.Timelines[0]))
		}
	}
	for _, name := range slices.Backward(markers) { // the host cluster's warning ends last
		if err := b.Put(ctx, name, strings.NewReader(""), 0); err != nil {
			return fmt.Errorf("cannot record the choice: %w. Run this command again with write access to the backup", err)
		}
	}
	say("Restores now use timeline %s, unless another cluster writes to the backup again. The other timelines are kept.", b.Timelines[0].Timeline)
	return errors.Join(undecided...)
}
