package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// openTimeout is how long Open keeps retrying while the backup storage is unavailable.
const openTimeout = time.Minute

// Printer prints one line for the operator.
type Printer func(format string, args ...any)

// Backup is one cluster's continuous backup, opened for reading. It holds the storage location and
// the list of files in each timeline.
type Backup struct {
	archive.Place
	Where backuptarget.Target
	// dir is the directory of a tenant's files within the host cluster's backup, or empty.
	dir string
	// Timelines are the cluster's timelines, newest first.
	Timelines []*archive.Catalog
	// chosen is set if the operator has chosen one timeline.
	chosen bool
	// tree holds all timelines with the backup's ID, including those that are not selected. If
	// unlisted is set, only the chosen timeline could be listed.
	tree     *archive.TimelineTree
	unlisted error
	// conflict lists the timelines between which the operator has yet to choose. They ran at the
	// same time, unless branched is set.
	conflict []*archive.Catalog
	branched bool
	// twinned is set for a tenant whose newest timeline may be that of a copy of its host cluster,
	// although no incarnation ID says so.
	twinned bool
}

// Selection chooses which backup to read if a target holds several, and sets the options for
// reading it.
type Selection struct {
	// Timeline selects one timeline by name. If Timeline is empty, Cluster selects all timelines
	// with the given backup ID. If neither is set, the target must hold only one cluster's backup,
	// unless the field Own selects one.
	Timeline string
	Cluster  uint64
	// Own is the ID of the backup that the running cluster is writing. If PreferOwn is set, that
	// backup is preferred to the others at the target. Otherwise it is chosen only if the target
	// holds no other backup.
	Own       uint64
	PreferOwn bool
	Keys      *backuptarget.Identities
	// LostState becomes archive.Place.LostState.
	LostState func(error) error
	// Note prints a message each time that opening the storage is retried.
	Note Printer
}

// ErrAmbiguous means that the target holds the backups of several clusters, so the operator must
// choose a timeline.
var ErrAmbiguous = errors.New("several clusters have their backup")

// Open lists the files at a backup target, and returns the backup that s selects.
func Open(ctx context.Context, where backuptarget.Target, s Selection) (*Backup, error) {
	files, err := openStore(ctx, where, s.Note)
	if err != nil {
		return nil, err
	}
	b, err := s.open(ctx, files, where)
	if err != nil || !archive.IsTenantTarget(where.String()) || len(b.tree.All()) == 1 && where.Bucket == "" {
		return b, err
	}
	host, err := store.Open(ctx, hostTarget(where))
	if err != nil {
		return b, nil // the operator may have only the tenant's directory
	}
	if len(b.tree.All()) > 1 {
		b.inheritConflict(ctx, host)
	}
	if where.Bucket != "" {
		shared, err := archive.ReadSharedHeartbeats(ctx, host, b.ID())
		if err != nil {
			return nil, err
		}
		dir := path.Join(path.Base(path.Dir(where.Prefix)), path.Base(where.Prefix))
		b.Store = view{shared.Extend(ctx, dir, b.Timelines, files, ""), ""}
	}
	return b, nil
}

func (s Selection) open(ctx context.Context, files store.Store, where backuptarget.Target) (*Backup, error) {
	b := &Backup{Place: archive.Place{Store: view{files, ""}, Keys: s.Keys, LostState: s.LostState}, Where: where}
	lines, err := s.list(ctx, files)
	if err != nil && s.Timeline != "" {
		b.unlisted = err // an unreadable timeline must not block the restore of another
		lines, err = archive.TimelinesNamed(ctx, files, s.Timeline)
	}
	if err != nil {
		return nil, err
	}
	if len(lines) > 0 && lines[0].Timeline.Cluster != lines[len(lines)-1].Timeline.Cluster {
		return nil, fmt.Errorf("%w in %s. Choose one:%s", ErrAmbiguous, where, archive.DescribeTimelines(lines))
	}
	b.selectTimelines(lines, s.Timeline)
	switch {
	case len(b.Timelines) > 0:
		return b, nil
	case b.chosen:
		return nil, fmt.Errorf("there is no timeline %q in %s", s.Timeline, where)
	}
	return nil, fmt.Errorf("there is no backup in %s", where)
}

// view is a store.Store whose Get reads files relative to the subdirectory dir.
type view struct {
	store.Store
	dir string
}

// Get implements store.Store.
func (v view) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	content, err := v.Store.Get(ctx, v.dir+name)
	if err != nil {
		return nil, readError{err}
	}
	return content, nil
}

// readError means that the storage did not return a file.
type readError struct{ error }

func (e readError) Unwrap() error { return e.error }

func openStore(ctx context.Context, where backuptarget.Target, note Printer) (store.Store, error) {
	var outage error
	for began := time.Now(); ; {
		files, err := store.Open(ctx, where)
		if ctx.Err() != nil && outage != nil {
			return nil, outage // an interruption must not hide why the command was waiting
		}
		if !store.IsOutage(err) || time.Since(began) > openTimeout {
			return files, err
		}
		outage = err
		note("The storage is unavailable; retrying: %v", err)
		if !timeutil.Sleep(ctx, time.Second) {
			return nil, err
		}
	}
}

func (s Selection) list(ctx context.Context, files store.Store) ([]*archive.Catalog, error) {
	switch {
	case s.Timeline != "":
		return archive.TimelinesOf(ctx, files, IDOf(s.Timeline))
	case s.Cluster != 0:
		return archive.TimelinesOf(ctx, files, s.Cluster)
	}
	lines, err := archive.Timelines(ctx, files)
	if errors.Is(err, os.ErrPermission) {
		err = fmt.Errorf("%w. Fix its permissions, or choose another timeline with --timeline", err)
	}
	hasData := map[uint64]bool{}
	for _, c := range newestFirst(lines) {
		hasData[c.Timeline.Cluster] = true
	}
	lines = slices.DeleteFunc(lines, func(c *archive.Catalog) bool { return !hasData[c.Timeline.Cluster] })
	unwanted := func(c *archive.Catalog) bool { return (c.Timeline.Cluster == s.Own) != s.PreferOwn }
	if wanted := slices.DeleteFunc(slices.Clone(lines), unwanted); len(wanted) > 0 {
		return wanted, err
	}
	return lines, err
}

// IDOf returns the backup id in the name of a timeline, or 0.
func IDOf(line string) uint64 {
	text, _, _ := strings.Cut(line, "-")
	id, _ := strconv.ParseUint(text, 16, 64)
	return id
}

// ID returns the backup id.
func (b *Backup) ID() uint64 { return b.Timelines[0].Timeline.Cluster }

// Windows returns the restorable periods of all timelines, oldest first.
func (b *Backup) Windows() (all []archive.Window) {
	for _, c := range slices.Backward(b.Timelines) {
		all = append(all, c.Windows()...)
	}
	return all
}

// End returns the last time that the newest timeline covers.
func (b *Backup) End() time.Time { return b.Timelines[0].Latest() }

// Resolve finds the timeline and the revision for the restore point p. While the operator has yet
// to choose a timeline, it accepts only a time or revision that cannot be a copy's.
func (b *Backup) Resolve(ctx context.Context, p archive.Point) (archive.Wanted, error) {
	if err := b.unambiguous(); err != nil && p.Time.IsZero() && p.Revision == 0 {
		return archive.Wanted{}, err
	}
	lines, within := b.bridgeRestarts(p)
	w, err := archive.Resolve(ctx, b.Place, lines, within)
	if err != nil || !b.undisputed(w.Catalog) {
		return archive.Wanted{}, cmp.Or(err, b.unambiguous())
	}
	return w, b.checkBranches(w.Catalog, p)
}

// bridgeRestarts returns the timelines and the point to search for p. Where one timeline resumes
// another, their common revision is not ambiguous, and it was current in the time between them.
func (b *Backup) bridgeRestarts(p archive.Point) ([]*archive.Catalog, archive.Point) {
	lines := slices.Clone(b.Timelines)
	for i, c := range b.Timelines[:len(b.Timelines)-1] {
		switch parent := b.Timelines[i+1]; {
		case len(b.conflict) > 0 && !b.branched || b.tree.Resumed(c) != parent:
		case p.Time.After(parent.Latest()) && p.Time.Before(c.Bases[0].Time):
			return []*archive.Catalog{parent}, archive.Point{}
		case p.Revision == parent.Last() && p.Revision == parent.Newest():
			lines = slices.DeleteFunc(lines, func(other *archive.Catalog) bool { return other == c })
		}
	}
	return lines, p
}

// configAt returns the cluster configuration that the backup recorded for the given time, or the
// newest one if the time is zero. Unlike Resolve, it also works for a time near a gap in the
// backup's revisions.
func (b *Backup) configAt(ctx context.Context, at time.Time) (found *kvdpb.ArchiveConfig, err error) {
	if at.IsZero() {
		at = time.Unix(1<<40, 0)
	}
	for _, c := range b.Timelines {
		config, err := archive.ReadConfig(ctx, archive.Wanted{From: b.Place, Catalog: c, At: at})
		switch {
		case errors.Is(err, archive.ErrNoConfig):
			continue
		case err != nil || config.AtMs <= at.UnixMilli():
			return config, err
		}
		found = config
	}
	if found == nil {
		return nil, archive.ErrNoConfig
	}
	return found, nil
}
