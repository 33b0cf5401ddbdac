package mvcc

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOnlyStoresOfMostlyLargeValuesGetLargeTables(t *testing.T) {
	e, random := newTestEngineOn(t, newMem()), rand.NewChaCha8([32]byte{})
	s := openStore(t, e, "/store")
	addAndReopen := func(count, size int) int64 {
		for range count {
			value, revision := make([]byte, size), max(s.LastRevision(), 1)+1
			_, _ = random.Read(value)
			apply(t, s, revision, &Effect{Key: key(benchKey(int(revision))), Value: value, Version: 1})
		}
		require.NoError(t, s.Flush())
		require.NoError(t, s.Close())
		s = openStore(t, e, "/store")
		return s.current.Load().deepTableBytes
	}
	require.EqualValues(t, tableBytes, addAndReopen(1, 100<<10), "one value says little about the store")
	require.EqualValues(t, largeValueTableBytes, addAndReopen(90, 100<<10))
	require.EqualValues(t, tableBytes, addAndReopen(2000, 1<<10))
}
