package pebblemem

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
)

func TestShrinkingDuringABlockedFlushDoesNotStall(t *testing.T) {
	var full atomic.Bool
	resume := make(chan struct{})
	fs := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".sst") && full.Load() {
			<-resume
		}
		return nil
	}))
	r := openResizer(t, fs, smallLimit)
	setLimit(t, r, largeLimit)
	for i := range 60 {
		write(t, r, fmt.Sprint(i), make([]byte, 200<<10))
	}
	require.NoError(t, r.db.Flush())
	write(t, r, "tiny", nil)
	full.Store(true)
	_, err := r.TrySetLimit(smallLimit)
	require.NoError(t, err)

	done := make(chan struct{})
	go func() {
		defer close(done)
		_, _ = r.db.AsyncFlush()
	}()
	select {
	case <-done:
	case <-time.After(time.Minute):
		t.Error("AsyncFlush is stalled, although only a few bytes are unflushed")
	}
	close(resume)
	<-done
}
