package archive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/internal/activity"
	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Place is a backup location to read from, with the keys that decrypt its files.
type Place struct {
	store.Store
	// Keys decrypt encrypted files. It is nil if no private key was given.
	Keys *backuptarget.Identities
	// LostState, if not nil, is called if all keys are readable, but some changes to users, roles,
	// leases or the configuration are not. If it returns nil, reading continues without them.
	LostState func(error) error
}

// Tolerate returns nil if reading may continue without the changes that err describes.
func (p Place) Tolerate(err error) error {
	if err == nil || p.LostState == nil {
		return err
	}
	return p.LostState(err)
}

// listener holds the callbacks that receive the backup's history in revision order. The arguments
// of a callback are valid only during the call.
type listener struct {
	// row receives a version of a key, with its revision and sub-revision.
	row func(etcdfile.Revision, *etcdfile.KeyValue) error
	// frame is called with every record (frame) of a log file, after the callback "row" has
	// received the key changes in that record. It may be nil.
	frame func(Log, *kvdpb.ArchiveFrame) error
	// reached is called from time to time with a revision, when all changes up to that revision and
	// no later ones have been delivered. It may be nil.
	reached func(revision int64)
}

// asFileError turns an error that says that a file is corrupt or missing into a FileError.
func asFileError(name string, err error) error {
	if errors.Is(err, ErrCorrupt) || errors.Is(err, store.ErrMissing) {
		return &FileError{name, err}
	}
	return err
}

// openEtcdBase opens a base snapshot in etcd's format and verifies its checksum. A snapshot that is
// remote or encrypted is first copied to a temporary file in dir.
func openEtcdBase(ctx context.Context, from Place, line Timeline, b Base, dir string) (*etcdfile.Reader, error) {
	name := line.Prefix() + b.Name()
	content, err := from.Get(ctx, name)
	if err != nil {
		return nil, asFileError(b.Name(), fmt.Errorf("read %s: %w", name, err))
	}
	defer func() { _ = content.Close() }() // ignore the error: the file was only read
	damaged := func(err error) error {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		return &FileError{b.Name(), fmt.Errorf("%s: %w: %w", name, ErrCorrupt, err)}
	}
	f, local := content.(*os.File)
	if !local || b.Sealed {
		if err = diskutil.ScratchDir(dir).Allow(b.Size); err == nil {
			f, err = os.CreateTemp(dir, "kvd-base-")
		}
		if err != nil {
			return nil, fmt.Errorf("cannot create a temporary copy of %s; set TMPDIR to a writable directory: %w", name, err)
		}
		defer func() { _, _ = f.Close(), os.Remove(f.Name()) }() // the reader keeps the file open
		stored := &source{r: activity.From(ctx).Reader(content)}
		plain := &source{r: stored}
		if b.Sealed {
			plain.r, plain.err = from.Keys.Reader(stored)
		}
		if err = plain.err; err == nil {
			_, err = io.Copy(f, plain)
		}
		switch {
		case stored.err == nil && plain.err != nil && !errors.Is(err, backuptarget.ErrNoKey) && !errors.Is(err, backuptarget.ErrOtherKey):
			return nil, damaged(err)
		case err != nil:
			return nil, fmt.Errorf("read %s: %w", name, err)
		}
	}
	r, err := etcdfile.Open(f.Name())
	if err != nil {
		return nil, damaged(err)
	}
	if err := r.VerifySum(ctx); err != nil {
		return nil, errors.Join(damaged(err), r.Close())
	}
	return r, nil
}

// readLog reads a whole log file, and checks that its content matches its name.
func readLog(ctx context.Context, from Place, line Timeline, l Log, fn func(*kvdpb.ArchiveFrame) error) error {
	name := line.Prefix() + l.Name()
	content, err := from.Get(ctx, name)
	if l.Empty() && errors.Is(err, store.ErrMissing) {
		// A log file without revisions may be missing. Heartbeat files get replaced by newer ones,
		// and the loss of a state file is detected when the next file is read.
		return nil
	}
	if err != nil {
		return asFileError(l.Name(), fmt.Errorf("read %s: %w", name, err))
	}
	defer func() { _ = content.Close() }() // ignore the error: the file was only read
	r, err := NewReader(activity.From(ctx).Reader(content), name, from.Keys)
	if err != nil {
		return err
	}
	for first := true; ; first = false {
		f, err := r.Next()
		switch {
		case errors.Is(err, io.EOF):
			if r.last != l.To {
				return asFileError(l.Name(), r.corrupt("it ends at revision %d", r.last))
			}
			return nil
		case err != nil:
			return asFileError(l.Name(), err)
		case first && (f.GetHead().From != l.From || f.GetHead().ClusterId != line.Cluster):
			return asFileError(l.Name(), r.corrupt("it begins at revision %d of cluster %016x", f.GetHead().From, f.GetHead().ClusterId))
		case ctx.Err() != nil:
			return ctx.Err()
		}
		if err := fn(f); err != nil {
			return err
		}
	}
}

// follow reads a sequence of log files, and passes the changes with revisions in (after, to] to a
// listener.
func follow(ctx context.Context, from Place, line Timeline, chain []Log, after, to int64, tell listener) error {
	f := &logFollower{after: after, to: to, tell: tell}
	for _, l := range chain {
		f.log = l
		err := readLog(ctx, from, line, l, f.frame)
		if _, bad := errors.AsType[*FileError](err); bad && l.Empty() {
			err = from.Tolerate(err)
		}
		if err != nil {
			return err
		}
		f.after = max(f.after, min(l.To, to))
	}
	return nil
}

type logFollower struct {
	// Only changes with revisions in (after, to] are delivered. Earlier changes were already
	// delivered from the base snapshot or a previous log file.
	after, to int64
	tell      listener
	rev       etcdfile.Revision
	// log is the file that is being read.
	log Log
}

func (f *logFollower) frame(frame *kvdpb.ArchiveFrame) error {
	if end := frame.GetEnd(); end != nil && f.tell.reached != nil && end.To >= f.after && end.To <= f.to {
		f.tell.reached(end.To)
	}
	for _, c := range frame.GetBlock().GetChanges() {
		if c.Revision <= f.after || c.Revision > f.to {
			continue
		}
		if err := f.change(c); err != nil {
			return err
		}
	}
	if f.tell.frame == nil {
		return nil
	}
	return f.tell.frame(f.log, frame)
}

func (f *logFollower) change(c *kvdpb.ArchiveChange) error {
	if c.Revision != f.rev.Main {
		f.rev = etcdfile.Revision{Main: c.Revision}
	} else {
		f.rev.Sub++
	}
	f.rev.Tombstone = c.Deleted
	kv := etcdfile.KeyValue{Key: c.Key}
	if !c.Deleted {
		kv.Value, kv.Create, kv.Mod, kv.Version, kv.Lease = c.Value, c.CreateRevision, c.Revision, c.Version, c.Lease
	}
	return f.tell.row(f.rev, &kv)
}
