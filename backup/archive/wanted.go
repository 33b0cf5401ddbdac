package archive

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvd-io/kvd/backup/etcdfile"
)

// Wanted identifies the past state to restore: a timeline, a revision and optionally a key prefix.
// [Resolve] returns a Wanted.
type Wanted struct {
	From     Place
	Catalog  *Catalog
	Revision int64
	// At is a time at which Revision was current. It selects the users, roles and leases, which can
	// change without a new revision. Zero means the time when Revision was written.
	At time.Time
	// Prefix, if not empty, selects only the keys with this prefix.
	Prefix []byte
	// CompactAt is the revision at which the restored history begins. With 0, it begins at the base
	// snapshot, and includes what the source has compacted since. See [Wanted.SourceCompaction].
	CompactAt int64
}

// read chooses the files that are needed to restore w, opens the base snapshot, and passes both to
// fn. If a file turns out to be corrupt or missing, read calls fn again with a choice that avoids
// the file. It returns the errors of the files that were avoided.
func (w *Wanted) read(ctx context.Context, dir string, fn func(plan, *baseReader) error) ([]error, error) {
	return avoidingBadFiles(w.Catalog, func(c *Catalog) (err error) {
		p, err := c.plan(w.Revision, w.At)
		if err != nil {
			return err
		}
		reader, err := openBase(ctx, w.From, c.Line, p.base, dir)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, reader.Close()) }()
		if p.base.Revision > w.Revision && reader.contents.CompactRevision > w.Revision {
			_, _, err := c.BaseFor(w.Revision)
			return fmt.Errorf("cannot restore revision %d: %w", w.Revision, err)
		}
		return fn(p, reader)
	})
}

// has reports whether a row belongs in the restored state, by its revision and key prefix. A row
// without a key only marks a revision, so it matches any prefix.
func (w *Wanted) has(rev etcdfile.Revision, kv *etcdfile.KeyValue) bool {
	return rev.Main <= w.Revision && (len(kv.Key) == 0 || bytes.HasPrefix(kv.Key, w.Prefix))
}
