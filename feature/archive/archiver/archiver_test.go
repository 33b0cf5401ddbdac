package archiver

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"filippo.io/age"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/feature/archive/storetest"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/lease"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// TestMain initializes the shared compression state outside of any synctest bubble.
func TestMain(m *testing.M) {
	var file []byte
	w, err := archive.NewWriter(&kvdpb.ArchiveHead{From: 1}, nil)
	if err == nil {
		file, err = w.Finish(1)
	}
	if err == nil {
		var r *archive.Reader
		if r, err = archive.NewReader(bytes.NewReader(file), "a file", nil); err == nil {
			_, err = r.Next()
		}
	}
	if err != nil {
		panic(err)
	}
	os.Exit(m.Run())
}

// fake is a cluster of one key, which gets a new value with each revision.
type fake struct {
	dir string
	sync.Mutex
	revision, compacted int64
	// salt is the prefix of all values. A different salt produces a different history.
	salt    string
	news    chan struct{}
	members []*kvdpb.Member
	where   string
	keys    string
	days    uint32
	// pointsInTime holds the creation times of revisions. noted is the highest revision that the
	// archiver has recorded as its progress.
	pointsInTime []archive.PointInTime
	noted        int64
	// recorded holds the rest of what the archiver has recorded.
	recorded *kvdpb.NoteBackup
}

func newFake(t *testing.T) *fake {
	return &fake{pointsInTime: []archive.PointInTime{{Revision: 1, Time: time.Now()}}, dir: t.TempDir(), revision: 1, salt: "a",
		news: make(chan struct{}), members: []*kvdpb.Member{{Id: 1, Name: "m1"}}, where: "file:///backup", days: 30,
		recorded: &kvdpb.NoteBackup{Id: 7}}
}

func (f *fake) change(fn func()) {
	f.Lock()
	defer f.Unlock()
	fn()
	close(f.news)
	f.news = make(chan struct{})
}

func (f *fake) write(n int64) {
	f.change(func() {
		f.revision += n
		f.pointsInTime = append(f.pointsInTime, archive.PointInTime{Revision: f.revision, Time: time.Now()})
	})
}

func (f *fake) value(rev int64) string { return fmt.Sprint(f.salt, rev) }

func (f *fake) watch(ctx context.Context, from int64, fn func([]*mvccpb.Event, int64) error) error {
	for {
		f.Lock()
		to, compacted, news := f.revision, f.compacted, f.news
		var events []*mvccpb.Event
		for rev := from; rev <= to && len(events) < 10; rev++ {
			events = append(events, &mvccpb.Event{Kv: &mvccpb.KeyValue{
				Key: []byte("k"), Value: []byte(f.value(rev)), CreateRevision: 2, ModRevision: rev, Version: rev - 1,
			}})
		}
		f.Unlock()
		if from < compacted {
			return ErrCompacted
		}
		if len(events) > 0 {
			upto := events[len(events)-1].Kv.ModRevision
			if err := fn(events, upto); err != nil {
				return err
			}
			from = upto + 1
			continue
		}
		select {
		case <-news:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (f *fake) save(ctx context.Context) (*Snapshot, error) {
	f.Lock()
	defer f.Unlock()
	w, err := etcdfile.Create(filepath.Join(f.dir, fmt.Sprint(time.Now().UnixNano())))
	if err != nil {
		return nil, err
	}
	rev := f.revision
	if rev > 1 {
		kv := etcdfile.KeyValue{Key: []byte("k"), Value: []byte(f.value(rev)), Create: 2, Mod: rev, Version: rev - 1}
		err = w.Row(etcdfile.AppendRevision(nil, etcdfile.Revision{Main: rev}), etcdfile.AppendKeyValue(nil, &kv))
	}
	if err == nil {
		err = w.Finish(&etcdfile.Contents{CompactRevision: rev, ClusterVersion: "3.7.0"})
	}
	size, serr := w.Size()
	return &Snapshot{Revision: rev, Size: size, Close: w.Close,
		WriteTo: func(ctx context.Context, to io.Writer) error { return w.WriteTo(ctx, to) }}, errors.Join(err, serr)
}

func (f *fake) record(_ context.Context, c *kvdpb.NoteBackup) (*kvdpb.NoteBackup, error) {
	f.Lock()
	defer f.Unlock()
	f.recorded.Storing = f.noted
	advance(f.recorded, c)
	f.noted = f.recorded.Storing
	return proto.CloneOf(f.recorded), nil
}

// advance applies a progress report as the cluster state does.
func advance(noted, c *kvdpb.NoteBackup) {
	noted.Id, noted.Storing, noted.Lines = cmp.Or(noted.Id, c.Id), max(noted.Storing, c.Storing), max(noted.Lines, c.Lines)
	noted.Stored = cmp.Or(c.Stored, noted.Stored)
	noted.StartedMs, noted.MarkedLines = max(noted.StartedMs, c.StartedMs), max(noted.MarkedLines, c.MarkedLines)
}

func noBarrier(context.Context) error { return nil }

// uncompressed is the value of backup-format in the fake clusters, which have no Config.Scan.
var uncompressed = new("prefer-etcd")

func (f *fake) config(s store.Store) Config {
	configuration := &kvdpb.ArchiveConfig{}
	return Config{
		Barrier: noBarrier, Record: f.record, Logger: zap.NewNop(),
		Configuration: func() *kvdpb.ArchiveConfig { return configuration },
		Changed: func() <-chan struct{} {
			changed := make(chan struct{})
			time.AfterFunc(time.Second, func() { close(changed) })
			return changed
		},
		Member: 1, Sequencer: func() uint64 { return 1 }, Alive: func(uint64) bool { return false },
		View: func() *clusterstate.View {
			f.Lock()
			defer f.Unlock()
			return &clusterstate.View{ClusterID: 7, Incarnation: 1, CompactRevision: f.compacted, Members: f.members, Auth: &authstate.State{},
				Settings: &kvdpb.ClusterSettings{BackupTarget: &f.where, BackupKeepDays: &f.days, BackupEncryptTo: &f.keys, BackupFormat: uncompressed}}
		},
		Conn: func(uint64) (grpc.ClientConnInterface, error) { return nil, errors.New("nobody") },
		Current: func(context.Context) (int64, error) {
			f.Lock()
			defer f.Unlock()
			return f.revision, nil
		},
		Oldest: func() int64 {
			f.Lock()
			defer f.Unlock()
			return f.compacted
		},
		Watch: f.watch, Save: f.save,
		Hash: func(context.Context, int64) (uint32, error) { return 0, errors.New("not today") },
		PointsInTime: func(first, last int64) (some []archive.PointInTime) {
			f.Lock()
			defer f.Unlock()
			for _, m := range f.pointsInTime {
				if m.Revision >= first && m.Revision <= last {
					some = append(some, m)
				}
			}
			return some
		},
		Newest: func() archive.PointInTime {
			f.Lock()
			defer f.Unlock()
			return f.pointsInTime[len(f.pointsInTime)-1]
		},
		Leases: func(context.Context) ([]lease.Info, error) { return nil, nil },
		Open:   func(context.Context, backuptarget.Target) (store.Store, error) { return s, nil },
	}
}

// run runs an archiver in a synctest bubble until story returns.
func run(t *testing.T, f *fake, s store.Store, story func(a *Archiver)) {
	a := New(f.config(s))
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		a.Run(ctx)
	}()
	story(a)
	cancel()
	<-ended
}

func catalogs(t *testing.T, s store.Store) []*archive.Catalog {
	t.Helper()
	all, err := archive.Timelines(t.Context(), s)
	require.NoError(t, err)
	return all
}

// requireValue restores a revision and checks the key's value.
func requireValue(t *testing.T, s store.Store, c *archive.Catalog, rev int64, want string) {
	t.Helper()
	out := filepath.Join(t.TempDir(), "out.db")
	_, err := archive.Restore(t.Context(), archive.Restoring{Wanted: archive.Wanted{From: archive.Place{Store: s}, Catalog: c, Revision: rev}, Output: out})
	require.NoError(t, err)
	r, err := etcdfile.Open(out)
	require.NoError(t, err)
	defer r.Close()
	got := ""
	require.NoError(t, r.Rows(t.Context(), func(_ etcdfile.Revision, kv *etcdfile.KeyValue) error {
		got = string(kv.Value)
		return nil
	}))
	require.Equal(t, want, got)
}

func TestBackupCatchesUpAfterStorageOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, s := newFake(t), &storetest.Memory{}
		run(t, f, s, func(a *Archiver) {
			f.write(20)
			time.Sleep(10 * time.Second)
			require.EqualValues(t, 21, a.Describe().Revision)
			require.Zero(t, a.Describe().BehindSeconds)
			began := time.Now()

			s.Fail(errors.New("the storage is away"))
			for range 100 {
				f.write(50)
				time.Sleep(time.Minute)
			}
			r := a.Describe()
			require.Contains(t, r.Error, "the storage is away")
			require.Greater(t, r.BehindSeconds, int64(5900))
			s.Fail(nil)
			time.Sleep(5 * time.Minute)
			r = a.Describe()
			require.EqualValues(t, 5021, r.Revision)
			require.Empty(t, r.Error)
			require.Zero(t, r.BehindSeconds)

			c := catalogs(t, s)
			require.Len(t, c, 1)
			require.EqualValues(t, 5021, c[0].Newest())
			require.Len(t, c[0].Bases, 1, "nothing was lost")
			requireValue(t, s, c[0], 2500, "a2500")
			// Revisions that were written during the storage outage still have their timestamps.
			rev, err := c[0].At(t.Context(), archive.Place{Store: s}, began.Add(30*time.Minute+10*time.Second))
			require.NoError(t, err)
			require.EqualValues(t, 21+31*50, rev)
		})
	})
}

func TestIdleBackupReportsStorageOutageWithinSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, s := newFake(t), &storetest.Memory{}
		run(t, f, s, func(a *Archiver) {
			f.write(1)
			time.Sleep(15 * time.Second)
			s.Fail(errors.New("the storage is away"))
			time.Sleep(8 * time.Second)
			require.Contains(t, a.Describe().Error, "the storage is away")
			s.Fail(nil)
			time.Sleep(15 * time.Second)
			require.Empty(t, a.Describe().Error)
		})
	})
}

func TestBackupHasGapIfHistoryIsCompactedDuringStorageOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, s := newFake(t), &storetest.Memory{}
		run(t, f, s, func(*Archiver) {
			time.Sleep(10 * time.Second)
			f.write(20)
			time.Sleep(10 * time.Second)
			s.Fail(errors.New("away"))
			f.write(1000)
			time.Sleep(10 * time.Minute)
			f.change(func() { f.compacted = 900 })
			s.Fail(nil)
			time.Sleep(5 * time.Minute)
			f.write(10)
			time.Sleep(10 * time.Second)
		})
		c := catalogs(t, s)[0]
		require.EqualValues(t, 1031, c.Newest())
		_, _, err := c.BaseFor(500)
		var gap *archive.GapError
		require.ErrorAs(t, err, &gap)
		require.Len(t, c.Bases, 2)
		requireValue(t, s, c, 1025, "a1025")
		requireValue(t, s, c, 20, "a20")
	})
}

// A cluster that resumes from an older state, including its older record of the backup's progress,
// starts a new timeline. Both timelines can be restored.
func TestDivergedHistoryStartsNewBackupTimeline(t *testing.T) {
	for name, revision := range map[string]int64{"it is behind what was stored": 30, "it has caught up": 200} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, s := newFake(t), &storetest.Memory{}
				noted := int64(0)
				run(t, f, s, func(*Archiver) {
					time.Sleep(10 * time.Second)
					f.write(19)
					time.Sleep(10 * time.Second)
					f.change(func() { noted = f.noted })
					f.write(80)
					time.Sleep(10 * time.Second)
				})
				f.change(func() { f.revision, f.salt, f.noted, f.pointsInTime = revision, "b", noted, f.pointsInTime[:2] })
				run(t, f, s, func(*Archiver) {
					time.Sleep(30 * time.Second)
					f.write(10)
					time.Sleep(10 * time.Second)
				})
				all := catalogs(t, s)
				require.Len(t, all, 2)
				requireValue(t, s, all[0], 90, "a90")
				last := f.revision
				require.Equal(t, last, all[1].Newest())
				requireValue(t, s, all[1], last-1, f.value(last-1))
			})
		})
	}
}

// Members can resume an encrypted backup, merge its files and remove expired files, although they
// cannot decrypt it.
func TestEncryptedBackupIsResumedMergedAndPrunedWithoutDecrypting(t *testing.T) {
	key, err := age.GenerateHybridIdentity()
	require.NoError(t, err)
	path := filepath.Join(t.TempDir(), "key")
	require.NoError(t, os.WriteFile(path, []byte(key.String()), 0o600))
	keys, err := backuptarget.ReadIdentities([]string{path}, nil)
	require.NoError(t, err)
	synctest.Test(t, func(t *testing.T) {
		f, s := newFake(t), &storetest.Memory{}
		f.keys = key.Recipient().String()
		for range 3 {
			run(t, f, s, func(a *Archiver) {
				for range 60 {
					f.write(1)
					time.Sleep(2 * time.Minute)
				}
				require.Zero(t, a.Describe().BehindSeconds)
				require.EqualValues(t, 1, a.Describe().Keys)
			})
		}
		all := catalogs(t, s)
		require.Len(t, all, 1)
		require.NotEmpty(t, all[0].Covered(), "files of an hour became one")
		_, err := archive.Verify(t.Context(), archive.Place{Store: s}, all[0], t.TempDir())
		require.ErrorIs(t, err, backuptarget.ErrNoKey)
		v, err := archive.Verify(t.Context(), archive.Place{Store: s, Keys: keys}, all[0], t.TempDir())
		require.NoError(t, err)
		require.Equal(t, f.revision, v.To)
		require.Empty(t, v.Gaps)
	})
}

// busyStore simulates another member that stores the newest changes just before each listing.
type busyStore struct {
	*storetest.Memory
	before func()
}

func (b busyStore) List(ctx context.Context, prefix string, fn func(store.File) error) error {
	b.before()
	return b.Memory.List(ctx, prefix, fn)
}

// If two members both act as the writer, they continue the same timeline and leave no gap in it.
func TestTwoConcurrentBackupWritersLeaveNoGap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, s := newFake(t), &storetest.Memory{}
		run(t, f, s, func(*Archiver) {
			time.Sleep(10 * time.Second)
			busy := busyStore{s, func() {
				f.write(20)
				time.Sleep(7 * time.Second) // let the other writer store the change
			}}
			for range 5 {
				run(t, f, busy, func(*Archiver) {
					for range 20 {
						f.write(3)
						time.Sleep(time.Second)
					}
				})
			}
			time.Sleep(10 * time.Second)
		})
		all := catalogs(t, s)
		require.Len(t, all, 1, "nobody has another history")
		require.Equal(t, f.revision, all[0].Newest())
		v, err := archive.Verify(t.Context(), archive.Place{Store: s}, all[0], t.TempDir())
		require.NoError(t, err)
		require.Empty(t, v.Gaps)
		requireValue(t, s, all[0], 100, "a100")
	})
}

func TestBaseSnapshotIsStoredDaily(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, s := newFake(t), &storetest.Memory{}
		run(t, f, s, func(a *Archiver) {
			for range 5 {
				f.write(1)
				time.Sleep(5 * time.Hour)
			}
			require.Less(t, a.Describe().BaseSeconds, int64(24*3600))
		})
		c := catalogs(t, s)[0]
		require.Len(t, c.Bases, 2)
		require.Equal(t, int64(sha256.Size), c.Bases[0].Size%512, "a base has its checksum")
		idle := 0
		for _, l := range c.Logs {
			if l.Empty() {
				idle++
			}
		}
		require.Less(t, idle, 10, "heartbeats are replaced; state files stay")
		v, err := archive.Verify(t.Context(), archive.Place{Store: s}, c, t.TempDir())
		require.NoError(t, err)
		require.Equal(t, 1, v.Hashes)
		require.Empty(t, v.Gaps)
	})
}

// The files of each hour are merged into one. Files outside the retention period are removed after
// a delay.
func TestBackupFilesAreMergedHourlyAndRemovedWhenExpired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, s := newFake(t), &storetest.Memory{}
		f.days = 3
		w := &writer{a: New(f.config(s)), job: &job{}, store: s, timeline: archive.Timeline{Cluster: 7}, token: 9}
		put := func(name string, content []byte) {
			require.NoError(t, s.Put(t.Context(), w.timeline.Prefix()+name, bytes.NewReader(content), int64(len(content))))
		}
		rev := int64(1)
		for range 10 {
			put(archive.Base{Revision: rev, Time: time.Now()}.Name(), make([]byte, archive.MinBaseBytes+sha256.Size))
			for range 5 {
				l, err := archive.NewWriter(&kvdpb.ArchiveHead{ClusterId: 7, From: rev + 1}, nil)
				require.NoError(t, err)
				file, err := l.Finish(rev + 10)
				require.NoError(t, err)
				put(archive.Log{From: rev + 1, To: rev + 10, Time: time.Now()}.Name(), file)
				rev += 10
			}
			time.Sleep(24 * time.Hour)
		}
		replaced := map[archive.Log]time.Time{}
		w.inspect(nil, catalogs(t, s)[0])
		tidy := func() {
			lines, err := w.survey(t.Context())
			require.NoError(t, err)
			require.NoError(t, w.tidy(t.Context(), lines, replaced))
			require.Empty(t, w.a.mu.incident)
		}
		tidy()
		c := catalogs(t, s)[0]
		require.Len(t, c.Bases, 4, "three days, and one for restores under way")
		require.Len(t, c.Covered(), 4*5, "they stay for a while")
		require.Equal(t, rev, c.Newest())
		for range 2 { // the first pass only notices that the files were replaced
			tidy()
			time.Sleep(removeAfter)
		}
		tidy()
		c = catalogs(t, s)[0]
		require.Len(t, c.Logs, 4, "one a day")
		require.Equal(t, rev, c.Newest())
	})
}

func TestBackupWritersAreOrderedByIDWithSequencerLast(t *testing.T) {
	members := []*kvdpb.Member{{Id: 5, Name: "a"}, {Id: 3, Name: "b"}, {Id: 1, Name: "learner", Learner: true}, {Id: 2}, {Id: 4, Name: "c"}}
	require.Equal(t, []uint64{4, 5, 3}, order(members, 3))
	require.Equal(t, []uint64{3, 4, 5}, order(members, 0))
}

func TestNewWriterReportsTheLagThatItTookOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, s := newFake(t), &storetest.Memory{}
		run(t, f, s, func(*Archiver) { time.Sleep(10 * time.Second) })
		for range 100 {
			f.write(1)
			time.Sleep(10 * time.Second)
		}

		cfg := f.config(s)
		cfg.Watch = func(ctx context.Context, from int64, fn func([]*mvccpb.Event, int64) error) error {
			return f.watch(ctx, from, func(events []*mvccpb.Event, _ int64) error {
				for _, e := range events {
					if !timeutil.Sleep(ctx, time.Second) {
						return ctx.Err()
					}
					if err := fn([]*mvccpb.Event{e}, e.Kv.ModRevision); err != nil {
						return err
					}
				}
				return nil
			})
		}
		a := New(cfg)
		go a.Run(t.Context())
		for range 300 {
			time.Sleep(100 * time.Millisecond)
			r := a.Describe()
			require.Greater(t, r.BehindSeconds, int64(600), "at revision %d", r.Revision)
		}
		time.Sleep(2 * time.Minute)
		require.Zero(t, a.Describe().BehindSeconds)
	})
}
