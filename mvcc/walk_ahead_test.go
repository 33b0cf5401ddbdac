package mvcc

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// longStore returns a store with enough large values that a keys-only scan starts to read ahead.
// Revision 2 puts all keys. Revisions 3 and 4 delete, shrink or update some of them, and revision 4
// stays in the memtable.
func longStore(t *testing.T) *Store {
	s := openStore(t, newTestEngineOn(t, newMem()), "/store")
	var first, flushed, unflushed []*Effect
	for i := range int64(2*readAheadFrom + 2*aheadChunks*chunkVersions) {
		name := fmt.Sprintf("k%05d", i)
		first = append(first, largePut(name, 1, 0))
		switch i % 8 {
		case 1:
			flushed = append(flushed, del(name))
		case 2:
			flushed = append(flushed, &Effect{Key: key(name), Value: []byte("small"), Create: 2, Version: 2})
		case 3:
			flushed = append(flushed, largePut(name, 2, i))
		case 4:
			unflushed = append(unflushed, largePut(name, 2, i))
		}
	}
	apply(t, s, 2, first...)
	apply(t, s, 3, flushed...)
	require.NoError(t, s.Flush())
	apply(t, s, 4, unflushed...)
	return s
}

func TestLongKeysOnlyScanMatchesFullScanAndCanBeCanceled(t *testing.T) {
	s := longStore(t)
	t.Run("returns what a scan with values returns", func(t *testing.T) {
		for _, rev := range []int64{0, 2, 3} {
			for _, limit := range []int64{0, 2 * readAheadFrom} {
				o := RangeOptions{Rev: rev, Limit: limit}
				want := metadataOf(t, s, o)
				o.KeysOnly = true
				require.Equal(t, want, metadataOf(t, s, o), "%+v", o)
			}
		}
	})
	t.Run("ends with its context", func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		sn := s.NewSnapshot()
		defer sn.Close()
		seen := 0
		err := sn.Range(ctx, keyspace.Users(), RangeOptions{KeysOnly: true}, func(*mvccpb.KeyValue) bool {
			if seen++; seen == 2*readAheadFrom {
				cancel()
			}
			return true
		})
		require.ErrorIs(t, err, context.Canceled)
		require.LessOrEqual(t, seen, 2*readAheadFrom+chunkVersions)
	})
}
