package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/backup/archive"
	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/backup/extsort"
	"github.com/kvd-io/kvd/internal/disk/scratch"
)

// maxSorted limits the sorted ranges that are being sent while the next one is read. It bounds the
// temporary disk space.
const maxSorted = 3

// sortBase imports a base snapshot that is in key order.
func (l *loader) sortBase(from *archive.Replay) error {
	group, ctx := errgroup.WithContext(l.ctx)
	group.SetLimit(maxSorted + 1)
	group.Go(func() error {
		var current *keyRange
		var sorter *extsort.Sorter
		var key, value []byte
		handOver := func() {
			if r, s := current, sorter; s != nil {
				group.Go(func() error { return cmp.Or(l.sendSorted(ctx, r, s), s.Close()) })
			}
			sorter = nil
		}
		err := from.ReadBase(ctx, l.route(func(r *keyRange, rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
			if r != current {
				handOver()
				dir, err := os.MkdirTemp(l.dir, "sort-")
				if err != nil {
					return err
				}
				current, sorter = r, extsort.New(extsort.Options{Dir: dir, Space: scratch.Dir(dir)})
			}
			key, value = etcdfile.AppendRevision(key[:0], rev), etcdfile.AppendKeyValue(value[:0], kv)
			if err := sorter.Add(key, value); err != nil {
				return fmt.Errorf("%w; set TMPDIR to a directory with more space", err)
			}
			return nil
		}))
		if err != nil && sorter != nil {
			return errors.Join(err, sorter.Close()) // an incomplete range must not be sent
		}
		handOver()
		return err
	})
	return group.Wait()
}

func (l *loader) sendSorted(ctx context.Context, r *keyRange, sorter *extsort.Sorter) error {
	limit := l.batchBytes(maxSorted)
	err := sorter.Sort(ctx, func(key, value []byte) error {
		rev, err := etcdfile.ParseRevision(key)
		if err != nil {
			return err
		}
		kv, err := etcdfile.ParseKeyValue(value)
		if err != nil {
			return err
		}
		return l.add(r, limit, rev, &kv)
	})
	if err != nil {
		return err
	}
	return l.flush(r) // otherwise every range would keep a large batch in memory
}
