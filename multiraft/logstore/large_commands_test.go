package logstore

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/version"
)

const smallFile = 256 << 10

func filingOptions(fs vfs.FS, level version.Level) Options {
	return Options{Dir: "log", WALDir: "wal", FS: fs, MemtableBytes: smallFile, Level: func() version.Level { return level }}
}

// openFiling opens a store that assumes fast syncs, so that it writes large commands to separate
// files even on a busy machine.
func openFiling(t *testing.T, o Options) *Store {
	t.Helper()
	s, err := Open(o)
	must(t, err)
	s.quickest.Store(1)
	return s
}

// sized returns an entry with a unique command of the given size.
func sized(shard, term, index uint64, size int) raftpb.Entry {
	word := fmt.Appendf(nil, "%d/%d/%d ", shard, term, index)
	return raftpb.Entry{Term: term, Index: index, Key: index, Type: raftpb.EncodedEntry, Cmd: bytes.Repeat(word, size/len(word)+1)[:size]}
}

func appended(shard uint64, all ...raftpb.Entry) raftpb.Update {
	return raftpb.Update{ShardID: shard, ReplicaID: 1, State: raftpb.State{Term: all[0].Term}, EntriesToSave: all}
}

func shorten(s *Store, shard, index uint64) error {
	err := s.SaveSnapshots([]raftpb.Update{{ShardID: shard, ReplicaID: 1, Snapshot: raftpb.Snapshot{Index: index, Term: 1}}})
	return errors.Join(err, s.RemoveEntriesTo(shard, 1, index))
}

func spooled(t *testing.T, fs vfs.FS) (paths []string) {
	names, err := fs.List("wal")
	must(t, err)
	for _, name := range names {
		if strings.HasSuffix(name, spoolSuffix) {
			paths = append(paths, "wal/"+name)
		}
	}
	slices.Sort(paths)
	return paths
}

// tail is the part of a log after its snapshot.
type tail struct {
	snapshot uint64
	entries  []raftpb.Entry
}

func (l tail) last() uint64 { return l.snapshot + uint64(len(l.entries)) }

func (l tail) equal(o tail) bool {
	return l.snapshot == o.snapshot && slices.EqualFunc(l.entries, o.entries, func(a, b raftpb.Entry) bool {
		return a.Index == b.Index && a.Term == b.Term && a.Key == b.Key && a.Type == b.Type && bytes.Equal(a.Cmd, b.Cmd)
	})
}

func tailOf(t *testing.T, s *Store, shard uint64) tail {
	t.Helper()
	snapshot, err := s.GetSnapshot(shard, 1)
	must(t, err)
	all, _, err := s.IterateEntries(nil, 0, shard, 1, snapshot.Index+1, math.MaxUint64, math.MaxUint64)
	must(t, err)
	return tail{snapshot.Index, all}
}

// checkFiled checks that the rows in Pebble, the in-memory lists and the command files agree about
// all large commands (invariants 1 and 2 of large_commands.go). It includes entries that Raft no
// longer reads.
func checkFiled(t *testing.T, s *Store) {
	t.Helper()
	live, listed, rows := map[*spoolFile]int64{}, 0, 0
	for id, r := range s.mu.replicas {
		for _, f := range r.mu.filed {
			live[f.in] += int64(f.place.length)
			listed++
			require.LessOrEqual(t, f.index, r.mu.record.last)
			must(t, s.get(entryKey(id, f.index), func(row []byte) error {
				_, err := s.entry(row, f.index)
				return err
			}))
		}
	}
	for _, f := range s.spool.mu.files {
		require.Equal(t, live[f], f.live.Load())
	}
	must(t, s.scan([]byte{kindEntry}, []byte{kindFiled + 1}, func(key, row []byte) (bool, error) {
		if key[0] == kindFiled || row[0] == filedMark {
			rows++
		}
		return true, nil
	}))
	require.Equal(t, 2*listed, rows)
}

// Separate command files are not used below compatibility level 4, with NoSync, or if the extra
// sync costs more than it saves. One log may have commands both in Pebble and in separate files.
func TestCommandStaysInPebbleIfSeparateFileIsUnsupportedOrSlower(t *testing.T) {
	fs := vfs.NewMem()
	var want tail
	for _, c := range []struct {
		name     string
		level    version.Level
		noSync   bool
		syncTime time.Duration
		size     int
		filed    bool
	}{
		{name: "level 3", level: version.Level3, size: worthBytes},
		{name: "no syncs", level: version.Level4, noSync: true, size: worthBytes},
		{name: "slow disk", level: version.Level4, syncTime: time.Second, size: worthBytes},
		{name: "little", level: version.Level4, size: worthBytes - 1},
		{name: "level 4", level: version.Level4, size: worthBytes, filed: true},
	} {
		o := filingOptions(fs, c.level)
		o.NoSync = c.noSync
		s := openFiling(t, o)
		s.quickest.Store(int64(c.syncTime))
		e := sized(1, 1, want.last()+1, c.size)
		want.entries = append(want.entries, e)
		must(t, s.SaveRaftState([]raftpb.Update{appended(1, e)}, 1))
		require.Equal(t, c.filed, len(spooled(t, fs)) > 0, c.name)
		require.True(t, want.equal(tailOf(t, s, 1)), c.name)
		checkFiled(t, s)
		must(t, s.Close())
	}
	s := openFiling(t, filingOptions(fs, version.Level4))
	require.True(t, want.equal(tailOf(t, s, 1)))
	require.InEpsilon(t, 5*worthBytes, s.UnsavedBytes(), 0.05)
	must(t, s.Close())
}

// crashSeeds are the random seeds of the crash test. Each seed also sets the share of unsynced data
// that survives a crash, in thirds.
var crashSeeds = []uint64{0, 1, 2, 3}

// TestLogsWithLargeCommandsStayConsistentThroughCrashes simulates a power loss during each kind of
// log operation. Every log must then be in its state from before or after that operation.
func TestLogsWithLargeCommandsStayConsistentThroughCrashes(t *testing.T) {
	for _, seed := range crashSeeds {
		rng := rand.New(rand.NewPCG(seed, 1))
		mem := vfs.NewCrashableMem()
		var countdown atomic.Int64
		var crashed atomic.Pointer[vfs.MemFS]
		fs := errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind.ReadOrWrite() == errorfs.OpIsWrite && countdown.Add(-1) == 0 {
				crashed.Store(mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: int(seed) * 33, RNG: rand.New(rand.NewPCG(seed, 2))}))
			}
			return nil
		}))
		s := openFiling(t, filingOptions(fs, version.Level4))
		var logs [replicas]tail
		for term := uint64(1); term <= 80; term++ {
			before := logs
			i := rng.IntN(replicas)
			shard, l := uint64(i+1), &logs[i]
			countdown.Store(1 + rng.Int64N(8))
			switch kind := rng.IntN(20); {
			case kind < 12:
				var updates []raftpb.Update
				for j := i; j < replicas; j++ {
					l := &logs[j]
					kept := max(0, len(l.entries)-max(0, rng.IntN(8)-5))
					l.entries = slices.Clone(l.entries[:kept])
					for range 1 + rng.IntN(3) {
						l.entries = append(l.entries, sized(uint64(j+1), term, l.last()+1, []int{100, filedBytes, 70_001, worthBytes}[rng.IntN(4)]))
					}
					updates = append(updates, appended(uint64(j+1), l.entries[kept:]...))
				}
				must(t, s.SaveRaftState(updates, 1))
			case kind < 17 && len(l.entries) > 0:
				n := len(l.entries) - rng.IntN(min(3, len(l.entries)))
				*l = tail{l.snapshot + uint64(n), l.entries[n:]}
				must(t, shorten(s, shard, l.snapshot))
			case kind == 17:
				// Install a snapshot, possibly at an index inside the log that it replaces.
				*l = tail{snapshot: l.snapshot + 1 + rng.Uint64N(5)}
				must(t, s.SaveRaftState([]raftpb.Update{{ShardID: shard, ReplicaID: 1, Snapshot: raftpb.Snapshot{Index: l.snapshot, Term: term}}}, 1))
			case kind == 18:
				*l = tail{}
				must(t, s.RemoveNodeData(shard, 1))
			default:
				must(t, s.Close())
				s = openFiling(t, filingOptions(fs, version.Level4))
			}
			countdown.Store(0)
			checkFiled(t, s)
			check := func(fs vfs.FS, other [replicas]tail) {
				got := openFiling(t, filingOptions(fs, version.Level4))
				checkFiled(t, got)
				for j := range logs {
					found := tailOf(t, got, uint64(j+1))
					require.True(t, found.equal(logs[j]) || found.equal(other[j]), "seed %d, step %d, shard %d", seed, term, j+1)
				}
				must(t, got.Close())
			}
			if fs := crashed.Swap(nil); fs != nil {
				check(fs, before)
			} else {
				check(mem.CrashClone(vfs.CrashCloneCfg{}), logs)
			}
		}
		must(t, s.Close())
	}
}

// A log that is never truncated has one command in each command file, and a busy log fills the rest
// of the files. The number of files must stay bounded, while reads, writes and truncations run
// concurrently.
func TestNumberOfCommandFilesStaysBoundedIfOneLogIsNeverTruncated(t *testing.T) {
	const rounds = 60
	fs := vfs.NewCrashableMem()
	s := openFiling(t, filingOptions(fs, version.Level4))
	var quiet tail
	var others sync.WaitGroup
	for i := uint64(1); i <= rounds; i++ {
		quiet.entries = append(quiet.entries, sized(2, 1, i, filedBytes))
		must(t, s.SaveRaftState([]raftpb.Update{appended(1, sized(1, 1, i, smallFile-filedBytes)), appended(2, quiet.entries[i-1])}, 1))
		var err error
		others.Go(func() { err = shorten(s, 1, i) })
		require.True(t, quiet.equal(tailOf(t, s, 2)))
		must(t, s.SaveRaftState([]raftpb.Update{appended(3, sized(3, i, 1, worthBytes))}, 2))
		others.Wait()
		must(t, err)
	}
	checkFiled(t, s)
	require.Less(t, len(spooled(t, fs)), spareFiles+2*wastedFiles+4)

	after := openFiling(t, filingOptions(fs.CrashClone(vfs.CrashCloneCfg{}), version.Level4))
	checkFiled(t, after)
	require.True(t, quiet.equal(tailOf(t, after, 2)))
	must(t, after.Close())

	for shard := range uint64(3) {
		must(t, s.RemoveNodeData(shard+1, 1))
	}
	require.LessOrEqual(t, len(spooled(t, fs)), spareFiles+1)
	must(t, s.Close())
}

// freeSpaceFS reports a fixed amount of free space.
type freeSpaceFS struct {
	vfs.FS
	free uint64
}

func (f freeSpaceFS) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: f.free, TotalBytes: f.free}, nil
}

// Once the command files have reached their size limit, they accept no more commands until a log is
// truncated.
func TestNumberOfFilesForLargeCommandsIsLimitedByFreeDiskSpace(t *testing.T) {
	t.Run("unknown disk", func(t *testing.T) { fillSpool(t, vfs.NewMem(), baseFiles) })
	t.Run("small disk", func(t *testing.T) { fillSpool(t, freeSpaceFS{vfs.NewMem(), 40 * smallFile}, baseFiles) })
	t.Run("medium disk", func(t *testing.T) { fillSpool(t, freeSpaceFS{vfs.NewMem(), 40 * smallFile * freeSpaceDivisor}, 40) })
	t.Run("large disk", func(t *testing.T) { fillSpool(t, freeSpaceFS{vfs.NewMem(), 1 << 40}, maxFiles) })
}

func fillSpool(t *testing.T, fs vfs.FS, limit int) {
	s := openFiling(t, filingOptions(fs, version.Level4))
	var want tail
	add := func() {
		e := sized(1, 1, want.last()+1, smallFile)
		want.entries = append(want.entries, e)
		must(t, s.SaveRaftState([]raftpb.Update{appended(1, e)}, 1))
	}
	for range limit + 3 {
		add()
	}
	require.Len(t, spooled(t, fs), limit)
	require.True(t, want.equal(tailOf(t, s, 1)))
	must(t, shorten(s, 1, 3))
	add()
	require.EqualValues(t, (limit+1)*smallFile, s.spool.written.Load())
	require.Len(t, spooled(t, fs), limit)
	checkFiled(t, s)
	must(t, s.Close())
}

// A command file is removed only after the deletion of the Pebble rows that refer to it is durable,
// even with NoSync.
func TestLargeCommandFileIsRemovedOnlyAfterItsEntriesAreDeleted(t *testing.T) {
	const count = 2 * spareFiles
	for _, noSync := range []bool{false, true} {
		fs := vfs.NewCrashableMem()
		o := filingOptions(fs, version.Level4)
		s := openFiling(t, o)
		for i := uint64(1); i <= count; i++ {
			must(t, s.SaveRaftState([]raftpb.Update{appended(1, sized(1, 1, i, smallFile))}, 1))
		}
		must(t, s.Close())
		o.NoSync = noSync
		s = openFiling(t, o)
		must(t, shorten(s, 1, count))
		require.Len(t, spooled(t, fs), spareFiles+1)
		dir, err := fs.OpenDir("wal")
		must(t, err)
		must(t, errors.Join(dir.Sync(), dir.Close()))
		o.FS = fs.CrashClone(vfs.CrashCloneCfg{})
		must(t, s.Close())
		s = openFiling(t, o)
		checkFiled(t, s)
		must(t, s.Close())
	}
}

// A corrupt command file is reported both by a read and by the next Open.
func TestCorruptLargeCommandFilesAreReported(t *testing.T) {
	for name, damage := range damages {
		t.Run(name, func(t *testing.T) {
			fs := vfs.NewMem()
			o := filingOptions(fs, version.Level4)
			var fatal error
			o.Fatal = func(err error) { fatal = err }
			s := openFiling(t, o)
			must(t, s.SaveRaftState([]raftpb.Update{appended(1, sized(1, 1, 1, smallFile), sized(1, 1, 2, smallFile))}, 1))
			files := spooled(t, fs)
			damage(t, rand.New(rand.NewPCG(1, 1)), fs, files[0], files[1])
			told := func(err error) {
				require.True(t, errors.Is(err, ErrCorrupt) || errors.Is(err, ErrLost), "%v", err)
				require.ErrorContains(t, err, files[0])
			}
			_, _, err := s.IterateEntries(nil, 0, 1, 1, 1, 3, math.MaxUint64)
			told(err)
			told(fatal)
			must(t, s.Close())
			_, err = Open(o)
			told(err)
		})
	}
}

// If any step of writing a large command to its file fails, the command's entry must not be stored.
func TestFailedWriteOfLargeCommandStoresNoEntry(t *testing.T) {
	for _, kind := range []errorfs.OpKind{errorfs.OpOpen, errorfs.OpFileWriteAt, errorfs.OpFileSyncData} {
		s := openFiling(t, filingOptions(errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == kind && strings.HasSuffix(op.Path, spoolSuffix) {
				return errorfs.ErrInjected
			}
			return nil
		})), version.Level4))
		require.ErrorIs(t, s.SaveRaftState([]raftpb.Update{appended(1, sized(1, 1, 1, worthBytes))}, 1), errorfs.ErrInjected)
		_, err := s.ReadRaftState(1, 1, 0)
		require.ErrorIs(t, err, raftio.ErrNoSavedLog)
		must(t, s.Close())
	}
}
