package logstore

import (
	"bytes"
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	walrecord "github.com/cockroachdb/pebble/v2/record"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"
)

// The first write of a new write-ahead log loses its first page, but keeps later records.
func TestTornFirstWriteOfLogFileIsDroppedOnlyIfItWasNeverSynced(t *testing.T) {
	const number, path = 900, "log/000900.log"
	for _, c := range []struct {
		name                     string
		listed, synced, noLedger bool
		want                     error
	}{
		{name: "never synced"},
		{name: "the ledger records a sync", listed: true, want: ErrCorrupt},
		{name: "a later record shows a sync", synced: true, want: ErrCorrupt},
		{name: "there is no ledger", noLedger: true, want: ErrCorrupt},
	} {
		t.Run(c.name, func(t *testing.T) {
			fs := vfs.NewCrashableMem()
			s := open(t, fs)
			last := fillLogs(t, s, 9)
			if c.listed {
				s.ledger.confirmed(false, number, pageBytes)
			}
			must(t, s.db.Flush()) // leaves nothing to replay, so the torn log alone must be retired
			latency := s.Metrics().LogWriter.FsyncLatency
			must(t, s.Close())
			if c.noLedger {
				must(t, fs.Remove("log/"+ledgerName))
			}
			f, err := fs.Create(path, "test")
			must(t, err)
			w := walrecord.NewLogWriter(f, number, walrecord.LogWriterConfig{
				WriteWALSyncOffsets: func() bool { return true },
				WALFsyncLatency:     latency, // without it, Pebble does not track the synced offset
			})
			for range 4 {
				var done *sync.WaitGroup
				if c.synced {
					done = new(sync.WaitGroup)
					done.Add(1)
				}
				_, err := w.SyncRecord(bytes.Repeat([]byte{1}, pageBytes), done, new(error))
				must(t, err)
				if c.synced {
					done.Wait()
				}
			}
			must(t, w.Close())
			b := readFile(t, fs, path)
			clear(b[:pageBytes])
			writeFile(t, fs, path, b[:len(b)-numberedHeader])
			for range 2 {
				s, err := Open(Options{Dir: "log", FS: fs, Used: true})
				require.ErrorIs(t, err, c.want)
				if err == nil {
					must(t, checkEntries(s, last))
					fs = fs.CrashClone(vfs.CrashCloneCfg{})
					must(t, s.Close())
				}
			}
		})
	}
}

// Power fails during the first sync of each file, both while a store recovers from a crash and
// while it writes.
func TestStoreOpensAfterPowerLossDuringFirstSyncOfAnyFile(t *testing.T) {
	fs := vfs.NewCrashableMem()
	s, err := Open(smallOptions(fs))
	must(t, err)
	last := fillLogs(t, s, 30)
	fs = fs.CrashClone(vfs.CrashCloneCfg{})
	must(t, s.Close())

	var mu sync.Mutex
	disks := map[string][]*vfs.MemFS{}
	s, err = Open(smallOptions(errorfs.Wrap(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		if (op.Kind == errorfs.OpFileSync || op.Kind == errorfs.OpFileSyncData) && disks[op.Path] == nil {
			for seed := range uint64(4) {
				cfg := vfs.CrashCloneCfg{UnsyncedDataPercent: 50, RNG: rand.New(rand.NewPCG(seed, 3))}
				disks[op.Path] = append(disks[op.Path], fs.CrashClone(cfg))
			}
		}
		return nil
	}))))
	must(t, err)
	for i := range 80 {
		// Several records share each sync.
		must(t, s.db.Set([]byte{0xff}, bytes.Repeat([]byte{1}, pageBytes), &pebble.WriteOptions{Sync: i%8 == 7}))
	}
	must(t, s.Close())
	require.Greater(t, len(disks), 5)
	for path, clones := range disks {
		for seed, disk := range clones {
			o := smallOptions(disk)
			o.Used = true
			s, err := Open(o)
			require.NoError(t, err, "%s, seed %d", path, seed)
			must(t, checkEntries(s, last))
			must(t, s.Close())
		}
	}
}
