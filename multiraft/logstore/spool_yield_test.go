package logstore

import (
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/version"
)

func TestLargeWritePausesOnlyIfItDelaysNoOtherGroup(t *testing.T) {
	const throttled, other = 1, 2
	for name, c := range map[string]struct {
		idle   time.Duration
		sizes  []int
		shards []uint64
		pauses time.Duration
	}{
		"one command":         {time.Second, []int{3*stepBytes + 1}, []uint64{throttled}, 3},
		"several commands":    {time.Second, []int{stepBytes, stepBytes - 1, stepBytes / 2}, []uint64{throttled}, 2},
		"huge command":        {time.Second, []int{20 * stepBytes}, []uint64{throttled}, maxPauses / stepPause},
		"busy spool":          {idleDivisor * stepPause, []int{4 * stepBytes}, []uint64{throttled}, 1},
		"saturated spool":     {0, []int{4 * stepBytes}, []uint64{throttled}, 0},
		"not throttled":       {time.Second, []int{4 * stepBytes}, []uint64{other}, 0},
		"shared with another": {time.Second, []int{4 * stepBytes}, []uint64{throttled, other}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				fs := vfs.NewCrashableMem()
				o := filingOptions(fs, version.Level4)
				o.Yields = func(shard uint64) bool { return shard == throttled }
				s := openFiling(t, o)
				must(t, s.SaveRaftState([]raftpb.Update{appended(3, sized(3, 1, 1, worthBytes))}, 1))
				timeutil.Sleep(t.Context(), c.idle)

				var want tail
				for i, size := range c.sizes {
					want.entries = append(want.entries, sized(1, 1, uint64(i+1), size))
				}
				var updates []raftpb.Update
				for _, shard := range c.shards {
					updates = append(updates, appended(shard, want.entries...))
				}
				began := time.Now()
				must(t, s.SaveRaftState(updates, 1))
				assert.Equal(t, c.pauses*stepPause, time.Since(began))

				o.FS = fs.CrashClone(vfs.CrashCloneCfg{})
				must(t, s.Close())
				s = openFiling(t, o)
				assert.True(t, want.equal(tailOf(t, s, c.shards[0])))
				must(t, s.Close())
			})
		})
	}
}

// fullSyncFile counts the syncs on a file system that has no cheaper way to start a write.
type fullSyncFile struct {
	vfs.File
	syncs int
}

func (f *fullSyncFile) SyncTo(int64) (bool, error) {
	f.syncs++
	return true, nil
}

func TestStepsEndIfEachWouldCostASync(t *testing.T) {
	file, err := vfs.NewMem().Create("file", vfs.WriteCategoryUnspecified)
	must(t, err)
	f, w := &fullSyncFile{File: file}, steppedWrite{allowed: time.Hour}
	for range 2 {
		must(t, w.writeAt(f, make([]byte, 4*stepBytes), 0))
	}
	require.Equal(t, 1, f.syncs)
}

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
