package logstore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"
)

// replicas is the number of logs that the corruption and crash tests write.
const replicas = 3

// smallOptions uses a small memtable, so that little data produces several write-ahead logs and
// tables.
func smallOptions(fs vfs.FS) Options {
	return Options{Dir: "log", FS: preallocFS{fs}, MemtableBytes: 128 << 10}
}

// preallocFS gives in-memory files a descriptor, so that Pebble preallocates them as on a real
// disk.
type preallocFS struct{ vfs.FS }

func (f preallocFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := f.FS.Create(name, category)
	return preallocFile{file}, err
}

func (f preallocFS) ReuseForWrite(old, name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := f.FS.ReuseForWrite(old, name, category)
	return preallocFile{file}, err
}

type preallocFile struct{ vfs.File }

func (preallocFile) Fd() uintptr { return 0 }

// fillLogs appends to all replicas' logs, some of them more often than others.
func fillLogs(t *testing.T, s *Store, batches int) (last [replicas]uint64) {
	t.Helper()
	for i := range batches {
		r := i % (i%replicas + 1)
		id := uint64(r + 1)
		e := raftpb.Entry{Term: 1, Index: last[r] + 1, Cmd: bytes.Repeat([]byte{byte(i)}, 100+i%7*150)}
		must(t,
			s.SaveRaftState([]raftpb.Update{{ShardID: id, ReplicaID: 1, State: raftpb.State{Term: 1, Commit: last[r]}, EntriesToSave: []raftpb.Entry{e}}}, 1))
		last[r]++
	}
	return last
}

// checkEntries returns an error unless all entries up to last can be read.
func checkEntries(s *Store, last [replicas]uint64) error {
	for r, want := range last {
		id := uint64(r + 1)
		if _, err := s.ReadRaftState(id, 1, 0); err != nil && want > 0 {
			return err
		}
		got, _, err := s.IterateEntries(nil, 0, id, 1, 1, want+1, 1<<30)
		if err != nil {
			return err
		}
		if uint64(len(got)) != want {
			return errSilent
		}
	}
	return nil
}

var errSilent = errors.New("entries are missing without an error")

func readFile(t *testing.T, fs vfs.FS, path string) []byte {
	t.Helper()
	f, err := fs.Open(path)
	must(t, err)
	b, err := io.ReadAll(f)
	must(t, errors.Join(err, f.Close()))
	return b
}

func writeFile(t *testing.T, fs vfs.FS, path string, b []byte) {
	t.Helper()
	f, err := fs.Create(path, "test")
	must(t, err)
	_, err = f.Write(b)
	must(t, errors.Join(err, f.Sync(), f.Close()))
}

// damages lists ways to corrupt the file at path. other is a second file of the same store.
var damages = map[string]func(t *testing.T, rng *rand.Rand, fs vfs.FS, path, other string){
	"bit": func(t *testing.T, rng *rand.Rand, fs vfs.FS, path, _ string) {
		b := readFile(t, fs, path)
		b[rng.IntN(len(b))] ^= 1 << rng.IntN(8)
		writeFile(t, fs, path, b)
	},
	"cut": func(t *testing.T, rng *rand.Rand, fs vfs.FS, path, _ string) {
		b := readFile(t, fs, path)
		writeFile(t, fs, path, b[:rng.IntN(len(b))])
	},
	"zeros": func(t *testing.T, rng *rand.Rand, fs vfs.FS, path, _ string) {
		b := readFile(t, fs, path)
		at := rng.IntN(len(b)) &^ 511
		clear(b[at:min(at+512<<rng.IntN(4), len(b))])
		writeFile(t, fs, path, b)
	},
	"removed": func(t *testing.T, _ *rand.Rand, fs vfs.FS, path, _ string) { must(t, fs.Remove(path)) },
	"swapped": func(t *testing.T, _ *rand.Rand, fs vfs.FS, path, other string) {
		a, b := readFile(t, fs, path), readFile(t, fs, other)
		writeFile(t, fs, path, b)
		writeFile(t, fs, other, a)
	},
}

const allDamageSeeds = 16

// damageSeeds is the number of random seeds that are tried for each kind of corruption.
var damageSeeds uint64 = allDamageSeeds

// After a process kill and the corruption of one file, the store must either return all
// acknowledged entries or report an error.
func TestCorruptionNeverLosesEntriesSilently(t *testing.T) {
	live := vfs.NewCrashableMem()
	s, err := Open(smallOptions(live))
	must(t, err)
	fillLogs(t, s, 9)
	info, err := live.Stat("log/000002.log")
	must(t, err)
	require.Greater(t, info.Size(), int64(128<<10), "a log has its length from the beginning")
	fillLogs(t, s, 600)
	must(t, s.Close())
	s, err = Open(smallOptions(live))
	must(t, err)
	defer func() { must(t, s.Close()) }()
	// After the restart, append to the existing logs.
	var last [replicas]uint64
	for r := range last {
		st, err := s.ReadRaftState(uint64(r+1), 1, 0)
		must(t, err)
		last[r] = st.FirstIndex + st.EntryCount - 1
	}
	for i := range 300 {
		r := i % replicas
		last[r]++
		must(t, s.SaveRaftState([]raftpb.Update{{
			ShardID: uint64(r + 1), ReplicaID: 1, State: raftpb.State{Term: 1}, EntriesToSave: entries(1, last[r], last[r]),
		}}, 1))
	}
	killed := func(seed uint64) *vfs.MemFS {
		return live.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(seed, 0))})
	}
	names, err := live.List("log")
	must(t, err)
	outcomes := map[string]int{}
	for kind, damage := range damages {
		for seed := range damageSeeds {
			rng := rand.New(rand.NewPCG(seed, 1))
			fs := killed(seed)
			files := make([]string, 0, len(names))
			for _, name := range names {
				if info, err := fs.Stat("log/" + name); err == nil && info.Size() > 0 {
					files = append(files, name)
				}
			}
			name, other := files[rng.IntN(len(files))], files[rng.IntN(len(files))]
			damage(t, rng, fs, "log/"+name, "log/"+other)
			what := fmt.Sprintf("%s, seed %d: %s (%s)", kind, seed, name, other)
			o := smallOptions(fs)
			o.Used = true
			got, err := Open(o)
			if err != nil {
				outcomes["refused"]++
				continue
			}
			if err := checkEntries(got, last); errors.Is(err, errSilent) || errors.Is(err, raftio.ErrNoSavedLog) {
				t.Errorf("%s: %v", what, err)
			} else if err != nil {
				outcomes["unreadable"]++
			} else {
				outcomes["whole"]++
			}
			// Closing a corrupt store may fail.
			_ = got.Close()
		}
	}
	t.Log(outcomes)
	if damageSeeds == allDamageSeeds {
		require.Greater(t, outcomes["refused"], 10)
		require.Greater(t, outcomes["whole"], 5)
	}
}

// After a power loss, the store opens with all acknowledged entries, however much unsynced data
// survived.
func TestPowerLossIsNotReportedAsCorruption(t *testing.T) {
	live := vfs.NewCrashableMem()
	s, err := Open(smallOptions(live))
	must(t, err)
	defer func() { must(t, s.Close()) }()
	var acked atomic.Uint64
	last := uint64(0)
	for seed := range uint64(25) {
		done := make(chan error, 1)
		go func() {
			for i := last + 1; i <= last+20; i++ {
				e := raftpb.Entry{Term: 1, Index: i, Cmd: bytes.Repeat([]byte{7}, int(i%20)*400)}
				if err := s.SaveRaftState([]raftpb.Update{{ShardID: 1, ReplicaID: 1,
					State: raftpb.State{Term: 1}, EntriesToSave: []raftpb.Entry{e}}}, 1); err != nil {
					done <- err
					return
				}
				acked.Store(i)
				if i%5 == 0 {
					// Make a write that is not synced.
					if err := s.RemoveEntriesTo(2, 1, i); err != nil {
						done <- err
						return
					}
				}
			}
			done <- nil
		}()
		for acked.Load() < last+5+seed%10 {
			runtime.Gosched()
		}
		want := acked.Load()
		fs := live.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: int(seed%5) * 25, RNG: rand.New(rand.NewPCG(seed, 2))})
		must(t, <-done)
		last += 20
		o := smallOptions(fs)
		o.Used = true
		// Open twice, with another power loss after the first start.
		for range 2 {
			got, err := Open(o)
			must(t, err)
			state, err := got.ReadRaftState(1, 1, 0)
			must(t, err)
			require.GreaterOrEqual(t, state.EntryCount, want)
			o.FS = fs.CrashClone(vfs.CrashCloneCfg{})
			must(t, got.Close())
		}
	}
}

// With NoSync, acknowledged writes have reached the operating system, so they survive a process
// kill.
func TestWritesSurviveProcessKillEvenIfFsyncIsDisabled(t *testing.T) {
	fs := vfs.NewCrashableMem()
	opts := smallOptions(fs)
	opts.NoSync = true
	s, err := Open(opts)
	must(t, err)
	for round := range 3 {
		must(t, s.SaveBootstrapInfo(9, uint64(round+1), raftpb.Bootstrap{Join: true}))
		// The amount of data grows with each round, from less than one block to several write-ahead
		// logs.
		last := fillLogs(t, s, 3*(1+round*100))
		// Copy all files atomically, because the store keeps writing and removing files.
		killed := fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(1, 1))})
		again, err := Open(smallOptions(killed))
		must(t, err)
		must(t, checkEntries(again, last))
		_, err = again.GetBootstrapInfo(9, uint64(round+1))
		must(t, err)
		must(t, again.Close())
	}
	must(t, s.Close())
}

// Directories from kvd's first release have no file that records the synced lengths (the ledger).
// Corruption in the middle of a write-ahead log must still be detected.
func TestWALCorruptionIsDetectedEvenIfFileOfSyncedLengthsIsMissing(t *testing.T) {
	live := vfs.NewCrashableMem()
	s := open(t, live)
	defer func() { must(t, s.Close()) }()
	last := fillLogs(t, s, 60)
	log := ""
	names, err := live.List("log")
	must(t, err)
	for _, name := range names {
		if strings.HasSuffix(name, ".log") {
			log = "log/" + name
		}
	}
	try := func(change func(b []byte) []byte) error {
		fs := live.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(1, 1))})
		must(t, fs.Remove("log/"+ledgerName))
		writeFile(t, fs, log, change(readFile(t, fs, log)))
		got, err := Open(Options{Dir: "log", FS: fs, Used: true})
		if err != nil {
			return err
		}
		defer func() { must(t, got.Close()) }()
		return checkEntries(got, last)
	}
	require.NoError(t, try(func(b []byte) []byte { return b }))
	require.NoError(t, try(func(b []byte) []byte { return append(b, 1, 2, 3, 4, 5, 6, 7, 8, 9) }), "a torn end")
	err = try(func(b []byte) []byte { b[len(b)/2] ^= 4; return b })
	require.ErrorIs(t, err, ErrCorrupt)
	require.ErrorContains(t, err, log+" is damaged at byte ")
	// If the synced length is not recorded, a truncated last record looks like a torn write.
	require.ErrorIs(t, try(func(b []byte) []byte { return b[:len(b)-1] }), errSilent, "this cannot be told from a crash")
}

func TestOpenReportsMissingStoreOrWAL(t *testing.T) {
	fs := vfs.NewMem()
	_, err := Open(Options{Dir: "log", WALDir: "wal", FS: fs, Used: true})
	require.ErrorIs(t, err, ErrLost)
	s, err := Open(Options{Dir: "log", WALDir: "wal", FS: fs})
	must(t, err)
	last := fillLogs(t, s, 20)
	must(t, s.Close())
	must(t, fs.Rename("wal", "elsewhere"))
	_, err = Open(Options{Dir: "log", WALDir: "wal", FS: fs, Used: true})
	require.ErrorIs(t, err, ErrLost)
	require.ErrorContains(t, err, "no write-ahead log in wal")
	// A moved write-ahead log works if WALDir points to its new location.
	s, err = Open(Options{Dir: "log", WALDir: "elsewhere", FS: fs, Used: true})
	must(t, err)
	must(t, checkEntries(s, last))
	must(t, s.Close())
}

func FuzzLedger(f *testing.F) {
	l := &ledger{}
	l.mu.claims = []claim{{manifest: true, number: 1, bytes: 99}, {number: 2, bytes: 1 << 40}}
	fs := vfs.NewMem()
	must(f, fs.MkdirAll("d", 0o755))
	file, err := fs.OpenReadWrite("d/x", "test")
	must(f, err)
	l.file = file
	must(f, l.writeLocked())
	f.Add(l.mu.buf)
	f.Add([]byte(ledgerMagic))
	f.Fuzz(func(t *testing.T, b []byte) {
		if _, claims, ok := decodeLedger(b); ok && len(claims) > maxClaims {
			t.Fatal("too many claims")
		}
	})
}

func FuzzSurvey(f *testing.F) {
	fs := vfs.NewMem()
	s := open(f, fs)
	must(f, s.SaveRaftState([]raftpb.Update{{ShardID: 1, ReplicaID: 1, State: raftpb.State{Term: 1}, EntriesToSave: entries(1, 1, 9)}}, 1))
	must(f, s.Close())
	names, err := fs.List("log")
	must(f, err)
	for _, name := range names {
		if number, manifest, ok := parseName(name); ok {
			if manifest {
				number = 0
			}
			file, err := fs.Open("log/" + name)
			must(f, err)
			b, err := io.ReadAll(file)
			must(f, errors.Join(err, file.Close()))
			f.Add(b, uint32(number))
		}
	}
	f.Add(binary.LittleEndian.AppendUint64(nil, 1), uint32(1))
	f.Fuzz(func(t *testing.T, b []byte, number uint32) {
		x, err := survey(bytes.NewReader(b), number, func(at int64, head []byte) error {
			_, _ = neededLog(head)
			if at < 0 || at >= int64(len(b)) {
				t.Fatalf("a record at %d of %d bytes", at, len(b))
			}
			return nil
		})
		if err != nil || x.validEnd < 0 || x.validEnd > int64(len(b)) {
			t.Fatalf("%+v of %d bytes: %v", x, len(b), err)
		}
	})
}

// Open flushes the old write-ahead logs, and may delete them before it creates a new one.
func TestStoreOpensAfterCrashBetweenItsWriteAheadLogs(t *testing.T) {
	fs := vfs.NewCrashableMem()
	s := open(t, fs)
	last := fillLogs(t, s, 3)
	require.NoError(t, s.Close())

	var crashed *vfs.MemFS
	require.NoError(t, open(t, errorfs.Wrap(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if (op.Kind == errorfs.OpCreate || op.Kind == errorfs.OpReuseForWrite) && strings.HasSuffix(op.Path, ".log") && crashed == nil {
			crashed = fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(1, 1))})
		}
		return nil
	}))).Close())
	names, err := crashed.List("log")
	require.NoError(t, err)
	for _, name := range names {
		if strings.HasSuffix(name, ".log") {
			require.NoError(t, crashed.Remove(crashed.PathJoin("log", name)))
		}
	}

	s, err = Open(Options{Dir: "log", FS: crashed, Used: true})
	require.NoError(t, err)
	require.NoError(t, checkEntries(s, last))
	require.NoError(t, s.Close())
}
