package backup

import (
	"context"
	"errors"

	"github.com/kvd-io/kvd/backup/etcdfile"
)

// Scan is a view of the whole store at one revision, which can be read once in key order. Unlike a
// File, it needs no disk space for the keys.
type Scan struct {
	Revision int64
	Contents *etcdfile.Contents
	// Alone is set if the view was taken without quorum, from the best surviving replicas.
	Alone bool
	begun *Begun
}

// Scan takes a view of the store at the current revision. The view is readable until ctx ends, and
// must be closed.
func (s *Saver) Scan(ctx context.Context) (*Scan, error) {
	b, err := s.Begin(ctx)
	if err != nil {
		return nil, err
	}
	return &Scan{Revision: b.pinned.revision, Contents: s.contents(b.pinned), Alone: b.pinned.alone, begun: b}, nil
}

// Read lists the rows that a snapshot would have, in key order and with each key's newest version
// first, and then the leases. The callbacks may block. The bytes are valid only during a call.
func (c *Scan) Read(
	ctx context.Context, row func(shard uint64, rev etcdfile.Revision, kv *etcdfile.KeyValue) error, lease func(etcdfile.Lease) error,
) (err error) {
	s := c.begun.saver
	if err := s.makeDir(); err != nil {
		return err
	}
	leases := newLeaseCollector(s.cfg.Dir, spareSpace(s.cfg.SpareBytes))
	defer func() { err = errors.Join(err, leases.close()) }()
	var kv etcdfile.KeyValue
	r := storeReader{Saver: s, pinned: c.begun.pinned, leases: leases, blocks: true, row: func(shard uint64, it *item) (err error) {
		if kv, err = etcdfile.ParseKeyValue(it.value); err != nil {
			return err
		}
		return row(shard, it.rev, &kv)
	}}
	if err := r.read(ctx); err != nil {
		return err
	}
	return leases.each(ctx, lease)
}

// Close releases the view. It must not be called during Read.
func (c *Scan) Close() {
	c.begun.pinned.close()
	c.begun.release()
}
