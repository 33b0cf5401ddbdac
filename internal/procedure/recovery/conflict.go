package recovery

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/backup/archive"
	"github.com/kvd-io/kvd/backup/archive/store"
	"github.com/kvd-io/kvd/internal/feature/backupadmin/timelines"
)

// ErrConflict means that a cluster and its copy have both written to a backup, so the operator must
// choose a timeline.
var ErrConflict = errors.New("several timelines ran at the same time")

// newestFirst returns the timelines that hold data, in reverse order.
func newestFirst(lines []*archive.Catalog) []*archive.Catalog {
	lines = slices.DeleteFunc(slices.Clone(lines), timelines.Empty)
	slices.Reverse(lines)
	return lines
}

// selectLines makes b read the named one of a cluster's timelines, or the default ones if name is
// empty.
func (b *Backup) selectLines(all []*archive.Catalog, name string) {
	if b.tree, b.chosen = timelines.New(all), name != ""; b.chosen {
		b.Lines = slices.DeleteFunc(newestFirst(all), func(c *archive.Catalog) bool { return c.Line.String() != name })
	} else {
		b.Lines, b.conflict = newestFirst(b.tree.Default()), b.tree.Conflict()
	}
}

// followHost selects the tenant's timelines that belong to the host cluster's selected ones.
func (t *Tenant) followHost(all []*archive.Catalog) {
	host := t.host
	if t.selectLines(all, ""); !host.chosen && host.tree.Preferred() == nil {
		return
	}
	history := append(host.tree.Lineage(host.Lines[0]), host.Lines...)
	kept := slices.DeleteFunc(slices.Clone(all), host.tree.ForeignHost(history))
	current := slices.DeleteFunc(slices.Clone(kept), host.tree.ForeignHost(host.Lines[:1]))
	// A copy that kept its incarnation ID leaves an overlap. The tenant's preference decides.
	if len(t.tree.Overlapping(current)) == 0 {
		t.Lines, t.conflict = newestFirst(kept), nil
	}
}

// inheritConflict applies a conflict in the host cluster's backup to the tenant's backup b. An idle
// tenant's own files show the conflict up to a minute later.
func (b *Backup) inheritConflict(ctx context.Context, host store.Store) {
	if len(b.conflict) > 0 || b.tree.Preferred() != nil {
		return
	}
	if lines, err := archive.LinesOf(ctx, host, b.ID()); err == nil && len(timelines.New(lines).Conflict()) > 0 {
		b.conflict = b.tree.All()
	}
}

// unambiguous returns ErrConflict, with the choices, if the operator has to choose a timeline.
func (b *Backup) unambiguous() error {
	if len(b.conflict) == 0 {
		return nil
	}
	var choices strings.Builder
	for _, c := range slices.Backward(b.Lines) {
		choices.WriteString(archive.DescribeLines([]*archive.Catalog{c}))
		w := timelines.WriterOf(c)
		if w.Incarnation != 0 {
			fmt.Fprintf(&choices, ", incarnation %016x", w.Incarnation)
		}
		if w.Parent != 0 {
			fmt.Fprintf(&choices, ", branched from %04d", w.Parent-1)
		}
	}
	return fmt.Errorf("%w in %s (%s), because a copy of the cluster wrote to its backup. Choose one:%s\n"+
		"To record the choice, stop the copy's backup and run `kvctl backup prefer` with that URL and --line",
		ErrConflict, b.Where, timelines.Names(b.conflict), choices.String())
}

// undisputed reports whether all conflicting timelines descend from c, so that c is not a copy's.
func (b *Backup) undisputed(c *archive.Catalog) bool {
	return c == b.Lines[len(b.Lines)-1] ||
		!slices.ContainsFunc(b.conflict, func(other *archive.Catalog) bool { return !slices.Contains(b.tree.Lineage(other), c) })
}

// withSuccessors returns the selected timelines and the later ones of the same cluster, newest
// first. It leaves out the timelines of copies.
func (b *Backup) withSuccessors() ([]*archive.Catalog, error) {
	lines := b.tree.Default()
	if len(b.tree.Overlapping(b.tree.All())) > 0 {
		later := b.tree.Succession(b.Lines[0])
		if slices.Contains(lines, b.Lines[0]) {
			later = slices.DeleteFunc(later, func(c *archive.Catalog) bool { return !slices.Contains(lines, c) })
		}
		if found := b.tree.Overlapping(later); len(found) > 0 {
			return nil, fmt.Errorf("%w after the chosen one (%s)", ErrConflict, timelines.Names(found))
		}
		lines = append(b.tree.Lineage(b.Lines[0]), later[1:]...)
	}
	return newestFirst(lines), b.unlisted
}

// Prefer records in the storage that the timeline that b was opened with is the cluster's own, and
// does the same for the tenants. It removes nothing, and can be repeated with another timeline.
func (b *Backup) Prefer(ctx context.Context, say Printer) error {
	if _, err := b.withSuccessors(); err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	if len(b.tree.Overlapping(b.tree.All())) == 0 {
		if host, _, ok := b.AsTenant(); ok {
			return fmt.Errorf("nothing was changed: the tenant's own timelines do not overlap. Choose the host cluster's timeline in %s", host)
		}
		say("No timelines ran at the same time in %s, so nothing was changed.", b.Where)
		return nil
	}
	if later := newestFirst(b.tree.Succession(b.Lines[0])[1:]); len(later) > 0 {
		return fmt.Errorf("nothing was changed: timeline %s has ended, and was continued in %s. Name the cluster's last timeline",
			b.Lines[0].Line, timelines.Names(later))
	}
	tenants, err := b.Tenants(ctx, "")
	if err != nil {
		return err
	}
	markers, undecided := []string{b.tree.Preference(b.Lines[0])}, []error(nil)
	for _, t := range tenants {
		if err := t.unambiguous(); err != nil {
			undecided = append(undecided, fmt.Errorf("tenant %s needs a choice of its own: %w", t.Name, err))
		} else if files, ok := t.Store.(view); ok && len(t.tree.All()) > 1 {
			markers = append(markers, files.dir+t.tree.Preference(t.Lines[0]))
		}
	}
	for _, name := range slices.Backward(markers) { // the host cluster's warning ends last
		if err := b.Put(ctx, name, strings.NewReader(""), 0); err != nil {
			return fmt.Errorf("cannot record the choice: %w. Run this command again with write access to the backup", err)
		}
	}
	say("Restores now use timeline %s, unless another cluster writes to the backup again. The other timelines are kept.", b.Lines[0].Line)
	return errors.Join(undecided...)
}
