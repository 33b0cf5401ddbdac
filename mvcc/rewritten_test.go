package mvcc

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

const leaseKeys, leaseBytes = 50, 900

// renew writes and flushes the given versions of leaseKeys keys. It returns the last values.
func renew(t *testing.T, s *Store, first, last int64) (values []string) {
	for version := first; version <= last; version++ {
		values = nil
		for i := range leaseKeys {
			rev := s.LastRevision() + 1
			values = append(values, noise(testRand(uint64(rev)), leaseBytes))
			e := put(fmt.Sprintf("lease%02d", i), values[i], version)
			e.Create = 1
			apply(t, s, rev, e)
		}
		require.NoError(t, s.Flush())
	}
	return values
}

func TestCompactionsDoNotRewriteValuesOfOftenRewrittenKeys(t *testing.T) {
	mem := vfs.NewMem()
	s := openStore(t, newTestEngineOn(t, mem), "db")
	renew(t, s, 1, manyVersions-1)
	require.Empty(t, filesOf(t, mem, "db/data-0", valuesSuffix), "keys with few versions keep their values in tables")

	const versions = 20
	want := renew(t, s, manyVersions, versions)
	before := filesOf(t, mem, "db/data-0", valuesSuffix)
	compactAll(t, s)
	require.Subset(t, filesOf(t, mem, "db/data-0", valuesSuffix), before)
	g := s.current.Load()
	const written = versions * leaseKeys * leaseBytes
	require.Less(t, tablesSize(g.db.Metrics()), int64(written/2))

	require.InEpsilon(t, written, s.Sizes().LiveBytes, 0.15)
	measured, err := g.rowBytes(g.db.Metrics(), appendPrefix(nil, key("a")), appendPrefix(nil, key("z")))
	require.NoError(t, err)
	require.InEpsilon(t, written, measured, 0.15, "the size of a shard that shares its store")

	sn := s.NewSnapshot()
	defer sn.Close()
	for _, o := range []RangeOptions{{}, {Desc: true}, {KeysOnly: true}, {KeysOnly: true, Desc: true}} {
		listed := 0
		require.NoError(t, sn.Range(t.Context(), keyspace.Users(), o, func(kv *mvccpb.KeyValue) bool {
			i := map[bool]int{false: listed, true: leaseKeys - 1 - listed}[o.Desc]
			require.Equal(t, key(fmt.Sprintf("lease%02d", i)), kv.Key)
			require.EqualValues(t, versions, kv.Version)
			require.True(t, o.KeysOnly || string(kv.Value) == want[i])
			listed++
			return true
		}))
		require.Equal(t, leaseKeys, listed)
	}
}

func TestMediumValuesReturnToTablesWhenKeysAreWrittenOnce(t *testing.T) {
	var m mediumValues
	for range 10 * memtableBytes / leaseBytes {
		m.put(leaseBytes, 100)
	}
	require.True(t, m.separated.Load())
	for range 1 + memtableBytes/leaseBytes {
		m.put(leaseBytes, 1)
	}
	require.False(t, m.separated.Load())
}

func TestFewRewrittenKeysDoNotSeparateMediumValues(t *testing.T) {
	for _, other := range []int{256, 12_000} {
		var m mediumValues
		for range 100 {
			for range 20 * leaseBytes / other {
				m.put(other, 1)
			}
			m.put(leaseBytes, 100)
			require.False(t, m.separated.Load())
		}
	}
}

// No later compaction would compress these values.
func TestSeparatedMediumValuesAreCompressedAtAnyWriteRate(t *testing.T) {
	s := openStore(t, newTestEngineOn(t, vfs.NewMem()), "db")
	s.valueCompression.plain.Store(true)
	for rev := int64(1); rev <= 200; rev++ {
		e := put("lease", strings.Repeat("v", leaseBytes), manyVersions)
		e.Create = 1
		apply(t, s, rev, e)
	}
	require.NoError(t, s.Flush())
	require.True(t, compressesWell(s.current.Load().db.Metrics()))
}

func TestEraseRemovesSeparatedMediumValues(t *testing.T) {
	mem := vfs.NewMem()
	s := openStore(t, newTestEngineOn(t, mem), "db")
	old, last := renew(t, s, 10, 10), renew(t, s, 11, 11)
	for _, secret := range []string{old[3], last[7]} {
		require.Contains(t, strings.Join(filesWith(t, mem, secret, s), " "), valuesSuffix)
	}
	discard(t, s, "lease07")
	require.NoError(t, s.Erase(t.Context()))
	require.Empty(t, filesWith(t, mem, old[3], s), "an overwritten value")
	require.Empty(t, filesWith(t, mem, last[7], s), "a deleted value")
	require.Equal(t, last[8], getValue(t, s, "lease08", 0))
}
