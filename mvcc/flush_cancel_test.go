package mvcc

import (
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
)

// The cleanup after a split excises a part of the revision index, and Pebble then cancels a running
// flush. That must not fail the store.
func TestFlushIsRetriedIfIndexRewriteCancelsIt(t *testing.T) {
	var armed atomic.Bool
	flushing, resume := make(chan struct{}), make(chan struct{})
	release := sync.OnceFunc(func() { close(resume) })
	defer release()
	fs := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".sst") && armed.Swap(false) {
			close(flushing)
			<-resume
		}
		return nil
	}))
	s := openStore(t, newTestEngineOn(t, fs), "store")
	// The flush notices the cancellation between two tables, so it must write several.
	db := s.current.Load().db
	b := s.NewBatch()
	for i := range int64(2 * tableBytes / 10_000) {
		b.Put(i+2, 0, &Effect{Key: key(benchKey(int(i))), Value: []byte(largeValue(uint64(i))), Version: 1})
	}
	armed.Store(true)
	require.NoError(t, b.Commit())
	<-flushing

	// This span has no rows, but the flush has rows on both sides of it.
	unused := pebble.KeyRange{Start: appendPrefix(nil, key("\x01")), End: appendPrefix(nil, key("\x02"))}
	require.NoError(t, db.Excise(t.Context(), unused))
	release()
	require.NoError(t, s.Flush())
	require.NoError(t, s.failure())
	require.Equal(t, putLarge(t, s, "after", 1), getValue(t, s, "after", 0))
}
