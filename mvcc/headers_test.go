package mvcc

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

func largePut(k string, version, lease int64) *Effect {
	return &Effect{Key: key(k), Value: []byte(strings.Repeat("v", 2*separatedBytes)), Create: 2, Version: version, Lease: lease}
}

func countHeaderRecords(t *testing.T, s *Store) (n int) {
	sn := s.NewSnapshot()
	defer sn.Close()
	lower, upper := headerBounds(keyspace.All())
	require.NoError(t, sn.scanRows(lower, upper, func(*pebble.Iterator) error {
		n++
		return nil
	}))
	return n
}

// metadataOf returns the result of a range without the values.
func metadataOf(t *testing.T, s *Store, o RangeOptions) (all []string) {
	sn := s.NewSnapshot()
	defer sn.Close()
	require.NoError(t, sn.Range(t.Context(), keyspace.Users(), o, func(kv *mvccpb.KeyValue) bool {
		all = append(all, fmt.Sprint(string(kv.Key), kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease))
		return true
	}))
	return all
}

// valuesFetched scans all user keys, and returns the total size of the values that the scan has
// read.
func valuesFetched(t *testing.T, s *Store, desc, noValues bool) (bytes int) {
	sn := s.NewSnapshot()
	defer sn.Close()
	require.NoError(t, sn.walk(t.Context(), keyspace.Users(), 0, desc, noValues, func(_ []byte, mod int64, row []byte) (bool, error) {
		v, ok := decodeVersion(row, mod)
		bytes += len(v.value)
		return ok, nil
	}))
	return bytes
}

func TestKeysOnlyReadsDoNotFetchLargeValues(t *testing.T) {
	e := newTestEngineOn(t, newMem())
	s := openStore(t, e, "/parent")
	for version := int64(1); version <= 5; version++ {
		var puts []*Effect
		for i := range int64(50) {
			puts = append(puts, largePut(fmt.Sprintf("k%02d", i), version, i%2))
		}
		apply(t, s, 1+version, puts...)
		require.NoError(t, s.Flush())
	}
	right := keyspace.Span{Start: key("k20"), End: keyspace.Max()}
	require.NoError(t, e.Seed("/child", s, right, 6, nil))
	child := openStore(t, e, "/child")
	b := s.NewBatch()
	b.DropSpan(right)
	require.NoError(t, b.Commit())

	for store, keys := range map[*Store]int{s: 20, child: 30} {
		require.Equal(t, keys, countHeaderRecords(t, store))
		for _, desc := range []bool{false, true} {
			require.Equal(t, keys*2*separatedBytes, valuesFetched(t, store, desc, false))
			require.Zero(t, valuesFetched(t, store, desc, true))
			for _, rev := range []int64{0, 4} {
				o := RangeOptions{Desc: desc, Rev: rev}
				want := metadataOf(t, store, o)
				o.KeysOnly = true
				require.Equal(t, want, metadataOf(t, store, o))
			}
		}
	}
	sn := child.NewSnapshot()
	defer sn.Close()
	row, _, err := sn.seekHeader(key("k21"), 0)
	require.NoError(t, err)
	require.Less(t, len(row), separatedBytes)
	head, err := sn.Head(key("k21"))
	require.NoError(t, err)
	require.Equal(t, Head{Create: 2, Mod: 6, Version: 5, Lease: 1, Exists: true}, head)
}

// An earlier release of kvd writes new versions without updating their header records. Reads must
// ignore such outdated records.
func TestKeysOnlyReadsIgnoreOutdatedMetadataLeftByOlderRelease(t *testing.T) {
	s := openStore(t, newTestEngineOn(t, newMem()), "/store")
	apply(t, s, 2, largePut("changed", 1, 7), largePut("deleted", 1, 0), largePut("passing", 1, 0))
	old, err := s.GetLocal(append([]byte(headerRecords), key("changed")...))
	require.NoError(t, err)
	passing := largePut("passing", 2, 0)
	apply(t, s, 3, largePut("changed", 2, 8), del("deleted"), passing,
		&Effect{Key: passing.Key, Tombstone: true, Ended: &Put{Sub: 2, Value: passing.Value, Create: 2, Version: 2}})
	b := s.NewBatch()
	b.SetLocal(append([]byte(headerRecords), key("changed")...), old)
	require.NoError(t, b.Commit())
	require.NoError(t, s.Flush())

	require.Equal(t, 1, countHeaderRecords(t, s), "deletions remove their records")
	require.Equal(t, []string{fmt.Sprint(string(key("changed")), 2, 3, 2, 8)}, metadataOf(t, s, RangeOptions{KeysOnly: true}))
	sn := s.NewSnapshot()
	defer sn.Close()
	head, err := sn.Head(key("changed"))
	require.NoError(t, err)
	require.EqualValues(t, 8, head.Lease)
}
