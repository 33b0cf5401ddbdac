package logstore

import (
	"bytes"
	"io"
	"path"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/version"
)

// suffixesWith returns the extensions of the store's files that contain the given text.
func suffixesWith(t *testing.T, fs vfs.FS, text string) map[string]bool {
	found := map[string]bool{}
	for _, dir := range []string{"log", "wal"} {
		names, err := fs.List(dir)
		must(t, err)
		for _, name := range names {
			f, err := fs.Open(dir + "/" + name)
			if err != nil {
				continue // it was obsolete
			}
			data, err := io.ReadAll(f)
			must(t, err)
			must(t, f.Close())
			if bytes.Contains(data, []byte(text)) {
				found[path.Ext(name)] = true
			}
		}
	}
	return found
}

// Two Raft logs share all files. One log is truncated, and Erase must remove its entries from every
// file. The other log must survive a power loss at any step.
func TestEraseRemovesTruncatedEntries(t *testing.T) {
	const erased, kept, last, secret = 777, 2, 6, " 777/1/"
	mem := vfs.NewCrashableMem()
	var mu sync.Mutex
	var crashes []vfs.FS
	recorder := &errorfs.Toggle{Injector: errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpCreate || op.Kind == errorfs.OpRemove || op.Kind == errorfs.OpFileSync {
			mu.Lock()
			defer mu.Unlock()
			crashes = append(crashes, mem.CrashClone(vfs.CrashCloneCfg{}))
		}
		return nil
	})}
	s := openFiling(t, filingOptions(errorfs.Wrap(mem, recorder), version.Level4))
	for index := uint64(1); index <= last; index++ {
		must(t, s.db.Flush())
		size := []int{100, worthBytes / 2}[index%2]
		must(t, s.SaveRaftState([]raftpb.Update{appended(erased, sized(erased, 1, index, size)), appended(kept, sized(kept, 1, index, size))}, 1))
	}
	must(t, s.SaveRaftState([]raftpb.Update{appended(erased, sized(erased, 1, last+1, 0))}, 1))
	require.Equal(t, map[string]bool{".sst": true, ".log": true, spoolSuffix: true}, suffixesWith(t, mem, secret))
	must(t, shorten(s, erased, last+1))
	want := tailOf(t, s, kept)

	recorder.On()
	must(t, s.Erase(t.Context()))
	recorder.Off()
	require.Empty(t, suffixesWith(t, mem, secret))
	require.True(t, want.equal(tailOf(t, s, kept)))
	must(t, s.SaveRaftState([]raftpb.Update{appended(erased, sized(erased, 1, last+2, worthBytes))}, 1))
	checkFiled(t, s)
	must(t, s.Close())

	for _, fs := range append(crashes, mem) {
		s := openFiling(t, filingOptions(fs, version.Level4))
		require.True(t, want.equal(tailOf(t, s, kept)))
		checkFiled(t, s)
		must(t, s.Close())
	}
}
