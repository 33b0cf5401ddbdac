package logstore

import (
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/version"
)

func TestFreeingCommandFilesDoesNotBlockSmallWrites(t *testing.T) {
	const entries = spareFiles + 4
	for name, slow := range map[string]errorfs.OpKind{"behind a large write": errorfs.OpFileWriteAt, "during a removal": errorfs.OpRemove} {
		t.Run(name, func(t *testing.T) {
			var armed atomic.Bool
			blocked, resume := make(chan struct{}), make(chan struct{})
			s := openFiling(t, filingOptions(errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
				if op.Kind == slow && strings.HasSuffix(op.Path, spoolSuffix) && armed.Swap(false) {
					close(blocked)
					<-resume
				}
				return nil
			})), version.Level4))
			save := func(shard, index uint64, size int) {
				assert.NoError(t, s.SaveRaftState([]raftpb.Update{appended(shard, sized(shard, 1, index, size))}, shard))
			}
			for i := range uint64(entries) {
				save(1, i+1, smallFile)
			}
			var running sync.WaitGroup
			armed.Store(true)
			if slow == errorfs.OpFileWriteAt {
				running.Go(func() { save(3, 1, smallFile) })
				<-blocked
			}
			running.Go(func() { assert.NoError(t, shorten(s, 1, entries)) })
			<-blocked

			var saved atomic.Bool
			running.Go(func() {
				for i := range uint64(50) { // long enough for the truncation to reach its locks
					save(2, i+1, 10)
					timeutil.Sleep(t.Context(), time.Millisecond)
				}
				saved.Store(true)
			})
			assert.Eventually(t, saved.Load, 30*time.Second, time.Millisecond)
			close(resume)
			running.Wait()
			checkFiled(t, s)
			require.NoError(t, s.Close())
		})
	}
}
