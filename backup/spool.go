package backup

import (
	"context"
	"errors"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/backup/extsort"
)

// mergeBytes is the memory for read buffers that a snapshot holds while a client downloads it.
const mergeBytes = 2 << 20

// spool buffers a snapshot's rows and leases in temporary files. It returns them in the order that
// etcd's snapshot format requires, and implements etcdfile.Source.
type spool struct {
	rows   *extsort.Sorter
	leases *leaseCollector
	// revision is the snapshot's revision. newest is the highest revision among the rows added so
	// far, and at least the compaction revision.
	revision, newest int64
}

func newSpool(dir string, space extsort.Space, revision, compact int64) *spool {
	return &spool{
		rows: extsort.New(extsort.Options{Dir: dir, MergeBytes: mergeBytes, Space: space}), leases: newLeaseCollector(dir, space),
		revision: revision, newest: max(compact, 1),
	}
}

func (s *spool) add(it *item) error {
	s.newest = max(s.newest, it.rev.Main)
	return s.rows.Add(it.row, it.value)
}

// revisionMarker returns the key of an empty row that raises the file's revision to the snapshot's
// revision. It returns nil if the newest row already has that revision.
//
// If a shard's owner fails, revisions may be assigned but never used by a write, so they have no
// rows. Clients may have seen those revisions, so the file's revision must not be lower.
func (s *spool) revisionMarker() []byte {
	if s.newest >= s.revision {
		return nil
	}
	return etcdfile.AppendRevision(nil, etcdfile.Revision{Main: s.revision, Tombstone: true})
}

func (s *spool) Rows(ctx context.Context, add func(rev, kv []byte) error) error {
	err := s.rows.Sort(ctx, add)
	if marker := s.revisionMarker(); err == nil && marker != nil {
		return add(marker, nil)
	}
	return err
}

func (s *spool) RowSizes(ctx context.Context, add func(rev []byte, size int) error) error {
	err := s.rows.SortSizes(ctx, add)
	if marker := s.revisionMarker(); err == nil && marker != nil {
		return add(marker, 0)
	}
	return err
}

func (s *spool) Leases(ctx context.Context, add func(etcdfile.Lease) error) error {
	return s.leases.each(ctx, add)
}

func (s *spool) close() error { return errors.Join(s.rows.Close(), s.leases.close()) }
