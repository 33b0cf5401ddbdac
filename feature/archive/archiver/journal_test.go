package archiver

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/storetest"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/lease"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func runWith(t *testing.T, cfg Config, story func(*Archiver)) {
	a := New(cfg)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		a.Run(ctx)
	}()
	defer func() { cancel(); <-ended }()
	story(a)
}

func TestConfigChangeDuringStorageOutageKeepsItsTimestamp(t *testing.T) {
	for _, restart := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			f, s := newFake(t), &storetest.Memory{}
			var config atomic.Pointer[kvdpb.ArchiveConfig]
			cfg := f.config(s)
			cfg.Configuration = config.Load
			times := map[string]time.Time{}
			change := func(name string) {
				config.Store(&kvdpb.ArchiveConfig{Tenants: []*kvdpb.ArchiveTenant{{Name: name}}})
				f.write(1)
				time.Sleep(time.Minute)
				times[name] = time.Now()
				time.Sleep(time.Minute)
			}
			catchUp := func(*Archiver) {
				s.Fail(nil)
				change("d")
			}
			config.Store(&kvdpb.ArchiveConfig{})
			runWith(t, cfg, func(a *Archiver) {
				time.Sleep(time.Minute)
				change("a")
				s.Fail(errors.New("away"))
				change("b")
				change("c")
				if !restart {
					catchUp(a)
				}
			})
			if restart {
				runWith(t, cfg, catchUp)
			}
			for name, at := range times {
				wanted, err := archive.Resolve(t.Context(), archive.Place{Store: s}, catalogs(t, s), archive.Point{Time: at})
				require.NoError(t, err)
				got, err := archive.ReadConfig(t.Context(), wanted)
				require.NoError(t, err)
				// A restart loses the in-memory record of configuration changes, so the reader must
				// mark the configurations from the outage as uncertain.
				if lost := restart && (name == "b" || name == "c"); lost {
					require.True(t, got.Uncertain, name)
				} else {
					require.Equal(t, name, got.Tenants[0].Name)
					require.False(t, got.Uncertain, name)
				}
			}
		})
	}
}

func TestCorruptBackupFileIsReportedAfterRestart(t *testing.T) {
	// A base snapshot of 0 bytes is recognized as corrupt by its size alone. The second size is
	// plausible, so the first run must notice that the file shrank and record that for the next
	// run.
	for size, noticed := range map[int]bool{0: false, archive.MinBaseBytes + 32: true} {
		synctest.Test(t, func(t *testing.T) {
			f, s := newFake(t), &storetest.Memory{}
			run(t, f, s, func(*Archiver) {
				time.Sleep(10 * time.Second)
				c := catalogs(t, s)[0]
				require.NoError(t, s.Put(t.Context(), c.Timeline.Prefix()+c.Bases[0].Name(), strings.NewReader(strings.Repeat("x", size)), int64(size)))
				f.write(5)
				if noticed {
					time.Sleep(3 * time.Minute)
				}
			})
			run(t, f, s, func(a *Archiver) {
				time.Sleep(10 * time.Second)
				r := a.Describe()
				require.Contains(t, r.Problem, "damaged")
				require.Len(t, r.Windows, 1)
				require.EqualValues(t, 6, r.Windows[0].FromRevision)
			})
		})
	}
}

func TestDelayedBaseSnapshotIsTimestampedWhenTaken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, s := newFake(t), &storetest.Memory{}
		cfg := f.config(s)
		cfg.AwaitBase = func(context.Context) (func(), error) {
			time.Sleep(20 * time.Second)
			return func() {}, nil
		}
		runWith(t, cfg, func(a *Archiver) {
			time.Sleep(30 * time.Second)
			r, err := a.Report(t.Context(), &kvdpb.ArchiverReportRequest{Snapshot: true})
			require.NoError(t, err)
			require.True(t, r.SnapshotPending)
			time.Sleep(21 * time.Second)
			require.False(t, a.Describe().SnapshotPending)
			require.EqualValues(t, 1, a.Describe().BaseSeconds)
			require.Len(t, catalogs(t, s)[0].Bases, 2)
		})
	})
}

func TestMigrationStartsNewBackupTimeline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, s := newFake(t), &storetest.Memory{}
		state, err := clusterstate.StateFromProto(&kvdpb.PlacementState{Standby: &kvdpb.Standby{Source: 5}})
		require.NoError(t, err)
		cfg := f.config(s)
		var migrating atomic.Bool
		normal, standby := cfg.View(), state.View(nil, 1)
		standby.Settings, standby.Incarnation = normal.Settings, normal.Incarnation
		cfg.View = func() *clusterstate.View {
			return map[bool]*clusterstate.View{false: normal, true: standby}[migrating.Load()]
		}
		runWith(t, cfg, func(a *Archiver) {
			time.Sleep(10 * time.Second)
			migrating.Store(true)
			f.write(100)
			f.change(func() { f.compacted = 90 })
			time.Sleep(10 * time.Second)
			migrating.Store(false)
			time.Sleep(10 * time.Second)
			f.write(1)
			time.Sleep(10 * time.Second)
			require.Empty(t, a.Describe().Problem)
		})
		all := catalogs(t, s)
		require.Len(t, all, 2)
		require.EqualValues(t, 1, all[0].Last())
		requireValue(t, s, all[1], 102, "a102")
	})
}

func TestRestoreSkipsCorruptFileWithoutRevisionsOnlyIfAllowed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, s := newFake(t), &storetest.Memory{}
		run(t, f, s, func(*Archiver) {
			time.Sleep(10 * time.Second)
			f.write(5)
			time.Sleep(10 * time.Second)
		})
		c := catalogs(t, s)[0]
		require.True(t, c.Logs[len(c.Logs)-1].Empty())
		require.NoError(t, s.Put(t.Context(), c.Timeline.Prefix()+c.Logs[len(c.Logs)-1].Name(), strings.NewReader("x"), 1))
		r := archive.Restoring{Wanted: archive.Wanted{From: archive.Place{Store: s}, Catalog: c, Revision: 6}, Output: t.TempDir() + "/out.db"}
		_, err := archive.Restore(t.Context(), r)
		require.ErrorIs(t, err, archive.ErrCorrupt)
		r.From.LostState = func(error) error { return nil }
		done, err := archive.Restore(t.Context(), r)
		require.NoError(t, err)
		require.EqualValues(t, 5, done.Versions)
	})
}

// After a failover, the cluster's revision is ahead of the archiver's watch until the next progress
// notification. The new writer's first log file must wait for it, so that the file includes the
// leases.
func TestFirstBackupFileAfterFailoverWaitsForTheListOfLeases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, s := newFake(t), &storetest.Memory{}
		run(t, f, s, func(*Archiver) { time.Sleep(10 * time.Second) })
		before := catalogs(t, s)[0].Logs

		cfg := f.config(s)
		cfg.Current = func(context.Context) (int64, error) { return 129, nil }
		cfg.Leases = func(context.Context) ([]lease.Info, error) { return []lease.Info{{ID: 4, TTL: 600}}, nil }
		cfg.Watch = func(ctx context.Context, _ int64, fn func([]*mvccpb.Event, int64) error) error {
			for timeutil.Sleep(ctx, progressEvery+time.Second/2) && fn(nil, 129) == nil {
				continue
			}
			return ctx.Err()
		}
		f.noted = 129
		runWith(t, cfg, func(*Archiver) {
			for slices.Equal(before, catalogs(t, s)[0].Logs) {
				time.Sleep(10 * time.Millisecond)
			}
			require.EqualValues(t, 129, catalogs(t, s)[0].Last())
		})
	})
}

// A tenant's archiver is not notified when the host cluster's backup starts again. It must still
// record the configuration changes that were made while the backup was stopped.
func TestRestartedBackupRecordsChangesMadeWhileItWasStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t)
		var config atomic.Pointer[kvdpb.ArchiveConfig]
		config.Store(withTenants("before"))
		cfg := f.config(&storetest.Memory{})
		cfg.Configuration, cfg.Changed = config.Load, func() <-chan struct{} { return nil }
		var target atomic.Pointer[string]
		target.Store(new("file:///backup"))
		view := cfg.View
		cfg.View = func() *clusterstate.View {
			v := view()
			v.Settings.BackupTarget = target.Load()
			return v
		}
		runWith(t, cfg, func(a *Archiver) {
			time.Sleep(time.Minute)
			target.Store(new(""))
			time.Sleep(time.Minute)
			config.Store(withTenants("while stopped"))
			f.write(1)
			target.Store(new("file:///backup"))
			time.Sleep(2 * time.Second)
			entries := a.configs.after(0, time.Now())
			require.Len(t, entries, 1)
			require.Same(t, config.Load(), entries[0].config)
			require.True(t, entries[0].first, "the time of the change is unknown")
		})
	})
}
