package backup

import (
	"context"
	"errors"
	"math"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/internal/extsort"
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

// spareSpace keeps temporary files out of the member's disk reserve. It is Config.SpareBytes.
type spareSpace func() int64

// Allow implements extsort.Space.
func (spare spareSpace) Allow(bytes int64) error {
	if spare == nil || bytes <= spare() {
		return nil
	}
	return noSpaceError{}
}

// noSpaceError is diskutil.ErrNoSpace with advice and a gRPC code.
type noSpaceError struct{}

func (noSpaceError) Error() string {
	return "kvd: not enough disk space on this member to sort a snapshot without reaching its disk reserve. " +
		"Use a member with more free space, or the continuous backup (`kvctl backup start`), " +
		"which sorts nothing on disk if the setting backup-format is compressed"
}

func (noSpaceError) Unwrap() error { return diskutil.ErrNoSpace }

// GRPCStatus returns the status that a client receives.
func (e noSpaceError) GRPCStatus() *status.Status {
	return status.New(codes.FailedPrecondition, e.Error())
}

// checkSpace rejects a snapshot before anything is written if the current versions in this member's
// own replicas clearly do not fit. Their size is an estimate, so only half of it counts.
func (s *Saver) checkSpace(ctx context.Context, p *pinned) error {
	limit := max(s.cfg.SpareBytes(), extsort.DefaultBytes)
	var size int64
	// Load leaves out old versions only above the given size, because that requires a sample.
	for _, sampleAbove := range []int64{math.MaxInt64, 0} {
		size = 0
		for _, w := range p.requests {
			if r, ok := s.cfg.Replicas.Replica(w.shard); ok {
				if load, err := r.Load(ctx, sampleAbove); err == nil {
					size += load.Bytes / 2
				}
			}
		}
		if size <= limit {
			return nil
		}
	}
	return spareSpace(s.cfg.SpareBytes).Allow(size)
}
