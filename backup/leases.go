package backup

import (
	"context"
	"encoding/binary"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/internal/extsort"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// leaseCollector collects the leases to write to a snapshot file.
//
// Lease records have no revision, so a shard returns them as they were at some time after the
// snapshot's revision R. The collector derives a set of leases that matches the keys at R:
//
//   - A lease that existed at both times is saved with its granted TTL. As after a restart of etcd,
//     its countdown restarts on restore.
//   - A lease that was granted after R has no keys at R, so saving it does no harm.
//   - A lease that has keys at R and has ended since must be saved, or its keys would never expire.
//     Its TTL is no longer known, so it gets goneTTL.
//   - A lease that is being revoked is saved only if it has keys at R, so that those keys are
//     eventually deleted.
//
// Memory is bounded: everything is sorted on disk.
type leaseCollector struct {
	sorter *extsort.Sorter
	// recent caches the IDs of leases that were recently recorded as having keys. It avoids most
	// duplicate entries in the sorter.
	recent map[int64]struct{}
}

const (
	// goneTTL is the TTL, in seconds, given to leases that expired or were revoked during the save.
	goneTTL = 5
	// leaseBuffer is the memory limit for sorting leases, in bytes. recentLeases is the maximum
	// number of lease IDs in the cache leaseCollector.recent.
	leaseBuffer  = 8 << 20
	recentLeases = 16 << 10
)

// These are the kinds of entries that the sorter holds for a lease: it has an attached key, it is
// granted, or it is being revoked. leaseCollector.each relies on reading the entries in this order.
const (
	noteAttached = iota
	noteGranted
	noteRevoking
)

func newLeaseCollector(dir string, space extsort.Space) *leaseCollector {
	return &leaseCollector{
		sorter: extsort.New(extsort.Options{Dir: dir, Bytes: leaseBuffer, MergeBytes: mergeBytes, Space: space}),
		recent: make(map[int64]struct{}),
	}
}

func (b *leaseCollector) note(id int64, kind byte, ttl int64) error {
	key := append(binary.BigEndian.AppendUint64(nil, uint64(id)), kind)
	return b.sorter.Add(key, binary.AppendVarint(nil, ttl))
}

// record adds an entry with a lease's TTL and whether the lease is being revoked.
func (b *leaseCollector) record(l *kvdpb.LeaseRecord) error {
	if l.GetRevoking() {
		return b.note(l.GetId(), noteRevoking, l.GetTtl())
	}
	return b.note(l.GetId(), noteGranted, l.GetTtl())
}

// attached records that the lease has an attached key at the snapshot's revision.
func (b *leaseCollector) attached(id int64) error {
	if _, ok := b.recent[id]; ok {
		return nil
	}
	if len(b.recent) >= recentLeases {
		clear(b.recent)
	}
	b.recent[id] = struct{}{}
	return b.note(id, noteAttached, 0)
}

// each calls fn for each lease that belongs in the snapshot file, in ID order with negative IDs
// last. Nothing may be added to the collector afterward.
func (b *leaseCollector) each(ctx context.Context, fn func(etcdfile.Lease) error) error {
	b.recent = nil
	var l etcdfile.Lease
	keys := false
	flush := func() (err error) {
		if l.TTL == 0 && keys {
			l.TTL = goneTTL
		}
		if l.ID != 0 && l.TTL > 0 {
			err = fn(l)
		}
		l, keys = etcdfile.Lease{}, false
		return err
	}
	err := b.sorter.Sort(ctx, func(key, value []byte) error {
		id := int64(binary.BigEndian.Uint64(key))
		if id != l.ID {
			if err := flush(); err != nil {
				return err
			}
			l.ID = id
		}
		ttl, _ := binary.Varint(value)
		switch key[8] {
		case noteAttached:
			keys = true
		case noteRevoking:
			// Save a lease that is being revoked only if it still has keys. If the same ID was
			// granted again meanwhile, keep the TTL of the new lease.
			if keys && l.TTL == 0 {
				l.TTL = ttl
			}
		default:
			l.TTL = max(ttl, 1)
		}
		return nil
	})
	if err != nil {
		return err
	}
	return flush()
}

// close removes the temporary files.
func (b *leaseCollector) close() error { return b.sorter.Close() }
