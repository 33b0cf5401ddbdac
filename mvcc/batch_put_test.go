package mvcc

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRangeDeleteWritesSortedRows(t *testing.T) {
	s := openStore(t, newTestEngineOn(t, newMem()), "/store")
	var puts []*Effect
	var deletes []Effect
	for i := range 10 {
		puts = append(puts, largePut(fmt.Sprint("k", i), 1, 7))
		deletes = append(deletes, Effect{Key: puts[i].Key, Tombstone: true, Detach: 7})
	}
	apply(t, s, 2, puts...)

	b := s.NewBatch()
	defer b.Close()
	b.PutRevision(3, deletes, nil)
	var rows [][]byte
	for r := b.b.Reader(); len(r) > 0; {
		_, row, _, _, err := r.Next()
		require.NoError(t, err)
		rows = append(rows, row)
	}
	require.Len(t, rows, 4*len(deletes), "a header record, a version, and entries in both indexes")
	require.True(t, slices.IsSortedFunc(rows, compareRows))
}
