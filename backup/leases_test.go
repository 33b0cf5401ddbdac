package backup

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/manager"
)

// The saved leases are consistent with the saved keys, even if leases change during the save.
func TestSnapshotIncludesLeaseOfEveryAttachedKey(t *testing.T) {
	b := newLeaseCollector(t.TempDir(), nil)
	record := func(id, ttl int64, revoking bool) {
		require.NoError(t, b.record(&kvdpb.LeaseRecord{Id: id, Ttl: ttl, RemainingMs: 1, Revoking: revoking}))
	}
	attached := func(id int64) { require.NoError(t, b.attached(id)) }
	record(9, 60, false)
	attached(9)
	attached(9)
	record(8, 30, false) // granted, no keys
	attached(7)          // ended after the snapshot's revision
	record(6, 20, true)  // being revoked, its keys are in the file
	attached(6)
	record(5, 20, true) // being revoked, its keys are gone
	record(4, 10, true) // revoked and granted again, reported by two replicas
	record(4, 40, false)
	record(-3, 50, false)
	attached(-3)
	var got []etcdfile.Lease
	require.NoError(t, b.each(t.Context(), func(l etcdfile.Lease) error {
		got = append(got, l)
		return nil
	}))
	require.Equal(t, []etcdfile.Lease{{ID: 4, TTL: 40}, {ID: 6, TTL: 20}, {ID: 7, TTL: goneTTL}, {ID: 8, TTL: 30}, {ID: 9, TTL: 60}, {ID: -3, TTL: 50}}, got)
	require.NoError(t, b.close())
}

// A restored lease records the key ranges that hold its keys. The lease index contains neither keys
// that were later detached, nor keys whose lease is missing from the file.
func TestRestoreRebuildsLeaseRecordsAndAttachedKeyIndex(t *testing.T) {
	const lease, other, dangling = 77, -5, 99
	file := snapshotFile(t, 600, &etcdfile.Contents{}, func(w *etcdfile.Writer) {
		rev := int64(5000)
		put := func(key string, lease int64) {
			rev++
			require.NoError(t, w.Row(etcdfile.AppendRevision(nil, etcdfile.Revision{Main: rev}),
				etcdfile.AppendKeyValue(nil, &etcdfile.KeyValue{Key: []byte(key), Create: rev, Mod: rev, Version: 1, Lease: lease})))
		}
		put("key-00000/a", lease)
		put("key-00599/b", lease)
		put("key-00300/c", lease)
		put("key-00300/c", other)
		put("key-00100/d", other)
		put("key-00100/e", dangling)
		put("key-00100/f", lease)
		rev++
		require.NoError(t, w.Row(etcdfile.AppendRevision(nil, etcdfile.Revision{Main: rev, Tombstone: true}),
			etcdfile.AppendKeyValue(nil, &etcdfile.KeyValue{Key: []byte("key-00100/f")})))
		require.NoError(t, w.Lease(etcdfile.Lease{ID: lease, TTL: 60}))
		require.NoError(t, w.Lease(etcdfile.Lease{ID: other, TTL: 100, Remaining: 40}))
		require.NoError(t, w.Lease(etcdfile.Lease{ID: 3, TTL: 0}))
	})
	var first map[uint64][]byte
	for _, name := range []string{"m1", "m3"} {
		cfg := restoreConfig(t, file, name)
		done, err := Restore(t.Context(), cfg)
		require.NoError(t, err)
		require.Equal(t, 3, done.Leases)
		records, keys, locals := leasesOf(t, cfg.DataDir)
		require.Len(t, records, 3)
		require.True(t, proto.Equal(&kvdpb.LeaseRecord{Id: 3, Ttl: 1}, records[3]))
		require.EqualValues(t, 60, records[lease].Ttl)
		require.Zero(t, records[lease].RemainingMs)
		require.EqualValues(t, 40_000, records[other].RemainingMs)
		require.Equal(t, map[int64][]string{lease: {"key-00000/a", "key-00599/b"}, other: {"key-00100/d", "key-00300/c"}}, keys)
		for id, ks := range keys {
			for _, k := range ks {
				require.True(t, covers(records[id], k), "lease %d, key %s", id, k)
			}
		}
		if first == nil {
			first = locals
		}
		require.Equal(t, first, locals, "replicas begin with the same records")
	}
}

func covers(l *kvdpb.LeaseRecord, key string) bool {
	return slices.ContainsFunc(l.Spans, func(s *kvdpb.LeaseSpan) bool {
		return keyspace.Span{Start: s.Start, End: s.End}.Contains(keyspace.User([]byte(key)))
	})
}

// leasesOf reads a data directory. It returns the lease records and the attached keys by lease ID,
// and the encoded lease records by shard.
func leasesOf(t *testing.T, dir string) (records map[int64]*kvdpb.LeaseRecord, keys map[int64][]string, locals map[uint64][]byte) {
	t.Helper()
	birth, err := ReadBootstrap(dir)
	require.NoError(t, err)
	data, err := datadir.Open(dir)
	require.NoError(t, err)
	member := uint64(data.Identity().MemberID)
	require.NoError(t, data.Close())
	e, err := mvcc.NewEngine(mvcc.EngineOptions{NoBackground: true})
	require.NoError(t, err)
	defer func() { require.NoError(t, e.Close()) }()
	records, keys, locals = map[int64]*kvdpb.LeaseRecord{}, map[int64][]string{}, map[uint64][]byte{}
	for _, d := range birth.Cluster.Init.Shards {
		mine := d.ReplicaOn(member)
		require.NotNil(t, mine)
		s, err := e.Open(manager.StoreDir(filepath.Join(dir, manager.Dir), d.Shard, mine.Replica))
		require.NoError(t, err)
		require.NoError(t, s.ScanLocal([]byte("lease/"), func(_, b []byte) error {
			l := &kvdpb.LeaseRecord{}
			require.NoError(t, proto.Unmarshal(b, l))
			require.True(t, keyspace.Span{Start: d.Start, End: d.End}.Contains(keyspace.Lease(l.Id)))
			records[l.Id] = l
			locals[d.Shard] = append(locals[d.Shard], b...)
			return nil
		}))
		sn := s.NewSnapshot()
		for _, id := range []int64{77, -5, 99, 3} {
			require.NoError(t, sn.Leased(id, keyspace.Users(), func(key []byte) bool {
				user, ok := keyspace.UserKey(key)
				require.True(t, ok)
				keys[id] = append(keys[id], string(user))
				return true
			}))
		}
		sn.Close()
		require.NoError(t, s.Close())
	}
	return records, keys, locals
}
