package mvcc

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

func TestSnapshotRestoreStoresLargeValuesInBlobFiles(t *testing.T) {
	source := longStore(t)
	sn := source.NewSnapshot()
	defer sn.Close()
	var stream bytes.Buffer
	require.NoError(t, source.WriteSnapshot(sn, &stream, nil))
	require.Greater(t, stream.Len(), 2*loadBatchBytes)

	s := openStore(t, newTestEngineOn(t, newMem()), "/replica")
	require.Error(t, s.ReadSnapshot(bytes.NewReader(stream.Bytes()[:stream.Len()-1]), nil))
	require.Empty(t, list(t, s, keyspace.All(), RangeOptions{}))

	require.NoError(t, s.ReadSnapshot(&stream, nil))
	for _, rev := range []int64{0, 2} {
		require.Equal(t, metadataOf(t, source, RangeOptions{Rev: rev}), metadataOf(t, s, RangeOptions{Rev: rev}))
	}
	require.Equal(t, valuesFetched(t, source, false, false), valuesFetched(t, s, false, false))
	// Scan in descending order. A long ascending scan strips the values from its rows, which would
	// hide that it has read them.
	require.Less(t, valuesFetched(t, s, true, true), separatedBytes*2, "a keys-only scan reads no large value")
}
