package node

import (
	"context"
	"errors"
	"io"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/backup/archive"
	"github.com/kvd-io/kvd/backup/archive/seal"
	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/internal/disk/scratch"
)

const (
	// smallStoreBytes is the size up to which a base snapshot has etcd's format by default. Such a
	// store is sorted in memory, so little would be gained by a format that etcdutl cannot read.
	// rowBytes is what a row counts in addition to its key and value.
	smallStoreBytes = 4 << 20
	rowBytes        = 100
)

var errLargeStore = errors.New("the store is too large for a snapshot in memory")

// snapshot takes a base snapshot in the format that the setting backup-format selects.
func (a *Archiver) snapshot(ctx context.Context) (*Snapshot, error) {
	switch a.settings().GetBackupFormat() {
	case "etcd":
		return a.cfg.Save(ctx)
	case "prefer-etcd":
		f, err := a.cfg.Save(ctx)
		if !scratch.IsFull(err) {
			return f, err
		}
		a.log.Warn("a base snapshot in etcd's format does not fit on this member's disk; using the compressed format, " +
			"which etcdutl cannot read. Add disk space, or set backup-format to compressed")
	case "":
		if err := a.checkSmall(ctx); err == nil {
			return a.cfg.Save(ctx)
		} else if !errors.Is(err, errLargeStore) {
			return nil, err
		}
	}
	scan, err := a.cfg.Scan(ctx)
	if err != nil {
		return nil, err
	}
	return &Snapshot{Revision: scan.Revision, Alone: scan.Alone, scan: scan, Close: func() error {
		scan.Close()
		return nil
	}}, nil
}

// checkSmall reads the start of the store, and returns errLargeStore after smallStoreBytes.
func (a *Archiver) checkSmall(ctx context.Context) error {
	scan, err := a.cfg.Scan(ctx)
	if err != nil {
		return err
	}
	defer scan.Close()
	size := 0
	return scan.Read(ctx, func(_ uint64, _ etcdfile.Revision, kv *etcdfile.KeyValue) error {
		if size += len(kv.Key) + len(kv.Value) + rowBytes; size > smallStoreBytes {
			return errLargeStore
		}
		return nil
	}, func(etcdfile.Lease) error { return nil })
}

// writeCompressed streams a compressed base snapshot, and returns its size.
func writeCompressed(ctx context.Context, scan *backup.Scan, to *seal.Recipients, out io.Writer) (int64, error) {
	w, err := archive.NewBaseWriter(out, to)
	if err != nil {
		return 0, err
	}
	if err := scan.Read(ctx, w.Row, w.Lease); err != nil {
		return 0, err
	}
	return w.Finish(scan.Revision, scan.Contents)
}
