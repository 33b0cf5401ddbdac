package backup

import (
	"context"
	"maps"
	"slices"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// restoredLease is a lease that was read from the snapshot file and will be written to a store.
type restoredLease struct {
	// ttl and remaining are in seconds.
	ttl, remaining int64
	// shards holds the sorted indexes of the shards in which any key version was attached to the
	// lease. If a listed shard no longer has such a key, the only cost is one unnecessary query
	// when the lease expires or is revoked.
	shards []uint16
}

// attach records that a key in the given shard was attached to the lease.
func (l *restoredLease) attach(shard int) {
	// The shard's index fits in a uint16, because there are at most maxShards shards.
	n := uint16(shard)
	if i, found := slices.BinarySearch(l.shards, n); !found {
		l.shards = slices.Insert(l.shards, i, n)
	}
}

// readLeases reads the leases of the file.
func (b *builder) readLeases(ctx context.Context) error {
	b.leases = make(map[int64]*restoredLease, b.survey.leases)
	return b.reader.Leases(ctx, func(l etcdfile.Lease) error {
		b.leases[l.ID] = &restoredLease{ttl: max(l.TTL, 1), remaining: min(l.Remaining, l.TTL)}
		return nil
	})
}

// writeLeases writes each lease's record to the shard that stores the lease. It also cleans up each
// store's lease index, by removing the leases that the snapshot file does not list. It must run
// after all rows are imported. All members write the same records, because a record depends only on
// the file and the shard boundaries.
func (b *builder) writeLeases(ctx context.Context, imports []*mvcc.Import) error {
	shards := b.cluster.Init.Shards
	for _, id := range slices.Sorted(maps.Keys(b.leases)) {
		home := imports[b.shardOf(keyspace.Lease(id))]
		if home == nil {
			continue
		}
		l := b.leases[id]
		record := &kvdpb.LeaseRecord{Id: id, Ttl: l.ttl, RemainingMs: 1000 * l.remaining}
		for _, at := range l.shards {
			span := keyspace.Span{Start: shards[at].Start, End: shards[at].End}.Intersect(keyspace.Users())
			record.Spans = append(record.Spans, &kvdpb.LeaseSpan{Start: span.Start, End: span.End})
		}
		name, value, err := shardstate.RestoredLease(record)
		if err != nil {
			return err
		}
		if err := home.SetLocal(name, value); err != nil {
			return err
		}
	}
	for _, i := range imports {
		if i == nil {
			continue
		}
		err := i.TrimLeases(func(id int64) bool { return b.leases[id] != nil })
		if err != nil {
			return err
		}
		if err := ctx.Err(); err != nil {
			return err
		}
	}
	return nil
}
