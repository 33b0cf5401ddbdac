package archiver

import (
	"cmp"
	"context"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/feature/archive/storetest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// slowLog is backup storage that takes one second to store each log file. It calls afterBase as
// soon as a base snapshot is stored.
type slowLog struct {
	*storetest.Memory
	afterBase func()
}

func (s slowLog) Put(ctx context.Context, name string, content io.Reader, size int64) error {
	isBase := strings.Contains(name, "/base/")
	if !isBase {
		time.Sleep(time.Second)
	}
	err := s.Memory.Put(ctx, name, content, size)
	if isBase && err == nil {
		s.afterBase()
	}
	return err
}

func withTenants(names ...string) *kvdpb.ArchiveConfig {
	config := &kvdpb.ArchiveConfig{}
	for _, name := range names {
		config.Tenants = append(config.Tenants, &kvdpb.ArchiveTenant{Name: name})
	}
	return config
}

// The cluster may be lost right after any backup file is stored. So a base snapshot must never be
// stored before the log file that has the cluster's configuration.
func TestBackupStoresClusterConfigBeforeBaseSnapshot(t *testing.T) {
	for _, want := range []string{"at the start", "while the base waits"} {
		synctest.Test(t, func(t *testing.T) {
			f, s := newFake(t), &storetest.Memory{}
			var config atomic.Pointer[kvdpb.ArchiveConfig]
			config.Store(withTenants("at the start"))
			var bases atomic.Int32
			cfg := f.config(slowLog{s, func() {
				bases.Add(1)
				wanted, err := archive.Resolve(t.Context(), archive.Place{Store: s}, catalogs(t, s), archive.Point{})
				if !assert.NoError(t, err) {
					return
				}
				if got, err := archive.ReadConfig(t.Context(), wanted); assert.NoError(t, err, want) {
					assert.Equal(t, want, got.Tenants[0].Name)
				}
			}})
			cfg.Configuration = config.Load
			cfg.AwaitBase = func(context.Context) (func(), error) {
				if config.Load().Tenants[0].Name != want {
					config.Store(withTenants(want))
				}
				return func() {}, nil
			}
			runWith(t, cfg, func(*Archiver) { time.Sleep(time.Minute) })
			require.EqualValues(t, 1, bases.Load())
		})
	}
}

// Every point in time after a base snapshot is listed as restorable, so its configuration must be
// readable even if the log files before that snapshot are corrupt.
func TestClusterConfigIsRestorableDespiteCorruptBackupLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, s := newFake(t), &storetest.Memory{}
		cfg, config := f.config(s), withTenants("a")
		cfg.Configuration = func() *kvdpb.ArchiveConfig { return config }
		cfg.AwaitBase = func(context.Context) (func(), error) {
			time.Sleep(time.Second)
			return func() {}, nil
		}
		truncate := func(c *archive.Catalog, l archive.Log) {
			require.NoError(t, s.Put(t.Context(), c.Timeline.Prefix()+l.Name(), strings.NewReader("x"), 1))
		}
		runWith(t, cfg, func(*Archiver) {
			time.Sleep(time.Minute)
			f.write(1)
			time.Sleep(10 * time.Second)
			c := catalogs(t, s)[0]
			truncate(c, c.Logs[slices.IndexFunc(c.Logs, func(l archive.Log) bool { return !l.Empty() })])
			time.Sleep(3 * time.Minute)
		})
		c := catalogs(t, s)[0]
		require.Len(t, c.Bases, 2)
		base := c.Bases[1]
		requireConfig := func(uncertain bool) {
			wanted, err := archive.Resolve(t.Context(), archive.Place{Store: s}, catalogs(t, s), archive.Point{Time: base.Time})
			require.NoError(t, err)
			got, err := archive.ReadConfig(t.Context(), wanted)
			require.NoError(t, err)
			require.Equal(t, "a", got.Tenants[0].Name)
			require.Equal(t, uncertain, got.Uncertain)
		}
		requireConfig(false)

		// Corrupt the copy of the configuration that precedes the base snapshot; older releases did
		// not store that copy. The reader must then use the next copy and mark it as uncertain.
		for _, l := range c.Logs {
			if l.Time.Before(base.Time) {
				truncate(c, l)
			}
		}
		requireConfig(true)
	})
}

func TestBackupRecordsTenantThatExistedForUnderASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var j configJournal
		all := []*kvdpb.ArchiveConfig{withTenants(), withTenants("a"), withTenants("a", "short"), withTenants("a")}
		for _, config := range all {
			j.observe(func() *kvdpb.ArchiveConfig { return config })
		}
		require.Len(t, j.entries, 3, "the second configuration is combined with the third")
		require.Same(t, all[2], j.entries[1].config)
	})
}

func TestInterruptedBaseOfUnknownSizeLeavesNoFile(t *testing.T) {
	dir := t.TempDir()
	s, err := store.Open(t.Context(), backuptarget.Target{Directory: dir})
	require.NoError(t, err)
	w := &writer{a: New(Config{}), job: &job{}, store: s}
	require.Error(t, w.stream(t.Context(), "base/file", -1, func(_ context.Context, out io.Writer) error {
		_, err := io.WriteString(out, "half")
		return cmp.Or(err, io.EOF)
	}))
	left, err := os.ReadDir(filepath.Join(dir, w.timeline.Prefix(), "base"))
	require.NoError(t, err)
	require.Empty(t, left)
}
