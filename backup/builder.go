package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sort"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/internal/activity"
	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/manager"
	"github.com/kvd-io/kvd/shard/shardstate"
	"github.com/kvd-io/kvd/version"
)

const (
	// importCache and importMemtables are the sizes, in bytes, of the storage engine's block cache
	// and memtables while a restore builds the shard stores.
	importCache     = 8 << 20
	importMemtables = 64 << 20
	// The file is in revision order, so all open stores fill at once. Each needs storeMemtable
	// bytes, or its flushes become tiny. To bound the memory, one pass over the file builds at most
	// storesPerPass stores.
	storeMemtable = 4 << 20
	storesPerPass = 64
)

// builder builds the data directory of one member.
type builder struct {
	cfg     *RestoreConfig
	reader  *etcdfile.Reader
	survey  *survey
	cluster *clusterstate.Cluster
	member  uint64
	// leases holds the snapshot file's leases by ID.
	leases map[int64]*restoredLease
}

func (b *builder) build(ctx context.Context) error {
	dir, err := datadir.BeginRestore(b.cfg.DataDir)
	if err != nil {
		return err
	}
	defer func() { _ = dir.Close() }() // only releases the directory's lock
	if err := b.makeWAL(); err != nil {
		return err
	}
	if err := b.fill(ctx, dir.Join()); err != nil {
		return err
	}
	stamp := datadir.Identity{ClusterID: datadir.ID(b.cluster.ID), MemberID: datadir.ID(b.member), Name: b.cfg.Name}
	if len(b.survey.ended) > 0 {
		// Raise the directory's compatibility Level, because a release at level 0 cannot read a
		// history in which one revision puts a key and then deletes it.
		stamp.Level = version.Level1
	}
	return dir.EndRestore(stamp)
}

// fill writes the shard stores to a directory, followed by the cluster's bootstrap state.
func (b *builder) fill(ctx context.Context, dir string) error {
	shards := filepath.Join(dir, manager.Dir)
	if err := os.MkdirAll(shards, 0o700); err != nil {
		return fmt.Errorf("create directory of the shards: %w", err)
	}
	if err := b.stores(ctx, shards); err != nil {
		return err
	}
	if err := diskutil.SyncDir(shards); err != nil {
		return fmt.Errorf("sync directory of the shards: %w", err)
	}
	return writeBootstrapFile(dir, b.cluster, b.cfg.WALDir != "")
}

// makeWAL creates the directory given by --wal-dir. The directory must be missing or empty, because
// existing files would be mistaken for this member's Raft log.
func (b *builder) makeWAL() error {
	dir := b.cfg.WALDir
	if dir == "" {
		return nil
	}
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("wal-dir: %w", err)
	}
	if len(entries) > 0 {
		return fmt.Errorf("wal-dir %q is not empty", dir)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("wal-dir: %w", err)
	}
	return diskutil.SyncDir(filepath.Dir(dir))
}

// stores builds the stores of this member's replicas.
func (b *builder) stores(ctx context.Context, dir string) error {
	if err := b.readLeases(ctx); err != nil {
		return err
	}
	var mine []int
	for i, d := range b.cluster.Init.Shards {
		if d.ReplicaOn(b.member) != nil {
			mine = append(mine, i)
		}
	}
	passes := (len(mine) + storesPerPass - 1) / storesPerPass
	activity.From(ctx).Bytes("Restoring", 0, int64(passes)*b.survey.bytes)
	for some := range slices.Chunk(mine, storesPerPass) {
		if err := b.pass(ctx, dir, some); err != nil {
			return err
		}
	}
	return nil
}

// pass reads the file once, and builds the stores of the shards with the given indexes.
func (b *builder) pass(ctx context.Context, dir string, indexes []int) (err error) {
	shards := b.cluster.Init.Shards
	opts := mvcc.EngineOptions{
		CacheBytes: importCache, MemtableBudget: max(importMemtables, int64(len(indexes))*storeMemtable),
		NoBackground: true, Logger: b.cfg.Logger.Named("mvcc"),
	}
	if b.cfg.inPlace {
		opts.DeferCompactions(len(indexes), b.survey.StoreBytes/int64(len(shards)))
	}
	engine, err := mvcc.NewEngine(opts)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, engine.Close()) }()
	imports := make([]*mvcc.Import, len(shards))
	defer func() {
		for _, i := range imports {
			if i != nil {
				err = errors.Join(err, i.Abort())
			}
		}
	}()
	for _, i := range indexes {
		d := shards[i]
		if imports[i], err = engine.NewImport(ctx, manager.StoreDir(dir, d.Shard, d.ReplicaOn(b.member).Replica)); err != nil {
			return err
		}
	}
	if err := b.rows(ctx, imports); err != nil {
		return err
	}
	if err := b.writeLeases(ctx, imports); err != nil {
		return err
	}
	for i, d := range shards {
		if imports[i] == nil {
			continue
		}
		local, err := shardstate.RestoredRecords(d, b.survey.revision)
		if err != nil {
			return err
		}
		finished := imports[i]
		imports[i] = nil
		if err := finished.Finish(b.survey.CompactRevision, local); err != nil {
			return fmt.Errorf("finish shard %d: %w", d.Shard, err)
		}
		b.cfg.Logger.Debug("built the store of a shard", zap.Uint64("shard", d.Shard))
	}
	return nil
}

// rows imports each row of the snapshot file into the store of its shard.
func (b *builder) rows(ctx context.Context, imports []*mvcc.Import) error {
	var key []byte
	// ended holds the puts of the current revision whose keys are deleted later in the same
	// revision.
	ended, at := map[string]*mvcc.Put{}, int64(0)
	tracker := activity.From(ctx)
	return b.reader.Rows(ctx, func(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
		if len(kv.Key) == 0 {
			return nil
		}
		tracker.Add(int64(len(kv.Key) + len(kv.Value)))
		key = keyspace.AppendUser(key[:0], kv.Key)
		shard := b.shardOf(key)
		if l := b.leases[kv.Lease]; l != nil && !rev.Tombstone {
			l.attach(shard)
		}
		if imports[shard] == nil {
			return nil
		}
		if rev.Main != at {
			at = rev.Main
			clear(ended)
		}
		e := mvcc.Effect{Key: key, Tombstone: rev.Tombstone, Ended: ended[string(key)]}
		if !rev.Tombstone {
			e.Value, e.Create, e.Version, e.Lease = kv.Value, kv.Create, kv.Version, kv.Lease
			if len(b.survey.ended) > 0 && b.survey.ended[change{rev.Main, string(kv.Key)}] {
				ended[string(key)] = &mvcc.Put{Sub: rev.Sub, Value: bytes.Clone(kv.Value), Create: kv.Create, Version: kv.Version, Lease: kv.Lease}
			}
		}
		return imports[shard].Put(rev.Main, rev.Sub, &e)
	})
}

// shardOf returns the index of the shard that contains an encoded key.
func (b *builder) shardOf(key []byte) int {
	shards := b.cluster.Init.Shards
	return sort.Search(len(shards), func(i int) bool { return bytes.Compare(shards[i].Start, key) > 0 }) - 1
}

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
