package archiver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/lease"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// state is everything that a restore must bring back.
type state struct {
	since    time.Time
	revision int64
	keys     map[string]*mvccpb.KeyValue
	leases   map[int64]int64
	auth     *authstate.State
	config   *kvdpb.ArchiveConfig
}

// world is a model of a cluster with several members. It remembers every state that it had.
type world struct {
	dir      string
	storage  store.Store
	settings *kvdpb.ClusterSettings
	// host and included are set only for a tenant. host is its host cluster, and included holds the
	// settings for the tenant's part of the host cluster's backup.
	host        *world
	included    *kvdpb.ClusterSettings
	incarnation atomic.Uint64

	mu     sync.Mutex
	states []state
	// events has one event for each revision from 2 on.
	events       []*mvccpb.Event
	pointsInTime []archive.PointInTime
	oldest       int64
	// noted is the recorded progress of the cluster's own backup. notedIncluded is the progress of
	// a tenant's part of the host cluster's backup.
	noted, notedIncluded kvdpb.NoteBackup

	changed chan struct{}
	running map[uint64]*runningMember
}

type runningMember struct {
	*Archiver
	stop func()
}

func newWorld(dir string, s store.Store, keepDays uint32) *world {
	return &world{
		dir: dir, storage: s, changed: make(chan struct{}), running: map[uint64]*runningMember{},
		settings:     &kvdpb.ClusterSettings{BackupTarget: proto.String("file:///backup"), BackupKeepDays: &keepDays, BackupFormat: uncompressed},
		states:       []state{{time.Now(), 1, map[string]*mvccpb.KeyValue{}, map[int64]int64{}, authstate.New(), &kvdpb.ArchiveConfig{}}},
		pointsInTime: []archive.PointInTime{{Revision: 1, Time: time.Now()}},
	}
}

func locked[T any](w *world, fn func() T) T {
	w.mu.Lock()
	defer w.mu.Unlock()
	return fn()
}

func (w *world) now() state { return locked(w, func() state { return w.states[len(w.states)-1] }) }

// change records a new state of the simulated cluster, which fn derives from a copy of the current
// state. fn may call write.
func (w *world) change(fn func(s *state)) {
	s := w.now()
	w.mu.Lock()
	defer w.mu.Unlock()
	s.since, s.keys, s.leases = time.Now(), maps.Clone(s.keys), maps.Clone(s.leases)
	fn(&s)
	if s.revision > w.pointsInTime[len(w.pointsInTime)-1].Revision {
		w.pointsInTime = append(w.pointsInTime, archive.PointInTime{Revision: s.revision, Time: s.since})
	}
	w.states = append(w.states, s)
	close(w.changed)
	w.changed = make(chan struct{})
}

// write puts a key in a new revision, or deletes it if value is empty.
func (w *world) write(s *state, key, value string, lease int64) {
	s.revision++
	kv := &mvccpb.KeyValue{Key: []byte(key), ModRevision: s.revision}
	if value == "" {
		delete(s.keys, key)
		w.events = append(w.events, &mvccpb.Event{Type: mvccpb.Event_DELETE, Kv: kv})
		return
	}
	kv.Value, kv.Lease, kv.CreateRevision, kv.Version = []byte(value), lease, s.revision, 1
	if old := s.keys[key]; old != nil {
		kv.CreateRevision, kv.Version = old.CreateRevision, old.Version+1
	}
	s.keys[key] = kv
	w.events = append(w.events, &mvccpb.Event{Kv: kv})
}

func (w *world) watch(ctx context.Context, from int64, fn func([]*mvccpb.Event, int64) error) error {
	for {
		w.mu.Lock()
		events, oldest, changed := w.events[from-2:], w.oldest, w.changed
		w.mu.Unlock()
		if from < oldest {
			return ErrCompacted
		}
		from += int64(len(events))
		if len(events) > 0 {
			if err := fn(events, from-1); err != nil {
				return err
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (w *world) save(context.Context) (*Snapshot, error) {
	s := w.now()
	dir, err := os.MkdirTemp(w.dir, "")
	if err != nil {
		return nil, err
	}
	f, err := etcdfile.Create(filepath.Join(dir, "db"))
	if err != nil {
		return nil, err
	}
	var errs []error
	for _, kv := range slices.SortedFunc(maps.Values(s.keys), func(a, b *mvccpb.KeyValue) int { return int(a.ModRevision - b.ModRevision) }) {
		row := etcdfile.KeyValue{Key: kv.Key, Value: kv.Value, Create: kv.CreateRevision, Mod: kv.ModRevision, Version: kv.Version, Lease: kv.Lease}
		errs = append(errs, f.Row(etcdfile.AppendRevision(nil, etcdfile.Revision{Main: row.Mod}), etcdfile.AppendKeyValue(nil, &row)))
	}
	for id, ttl := range s.leases {
		errs = append(errs, f.Lease(etcdfile.Lease{ID: id, TTL: ttl}))
	}
	errs = append(errs, f.Finish(&etcdfile.Contents{CompactRevision: s.revision, ClusterVersion: "3.7.0", Auth: backup.AuthContents(s.auth)}))
	size, err := f.Size()
	return &Snapshot{
		Revision: s.revision, Size: size, Close: f.Close,
		WriteTo: func(ctx context.Context, to io.Writer) error { return f.WriteTo(ctx, to) },
	}, errors.Join(append(errs, err)...)
}

func (w *world) note(noted, c *kvdpb.NoteBackup) *kvdpb.NoteBackup {
	return locked(w, func() *kvdpb.NoteBackup {
		advance(noted, c)
		return proto.CloneOf(noted)
	})
}

func (w *world) recorder(noted *kvdpb.NoteBackup) func(context.Context, *kvdpb.NoteBackup) (*kvdpb.NoteBackup, error) {
	return func(_ context.Context, c *kvdpb.NoteBackup) (*kvdpb.NoteBackup, error) {
		return w.note(noted, c), nil
	}
}

func (w *world) backupID() uint64 { return w.note(&w.noted, &kvdpb.NoteBackup{}).Id }

func (w *world) includedConfig() *Included {
	if w.host == nil {
		return nil
	}
	return &Included{
		Record:   w.recorder(&w.notedIncluded),
		Settings: func() *kvdpb.ClusterSettings { return w.included },
		HostID:   func(context.Context) (uint64, error) { return w.host.backupID(), nil },
	}
}

// below is a store.Store that represents a subdirectory of another store.
type below struct {
	store.Store
	dir string
}

// storeAt returns the store for a target in file:///backup.
func storeAt(root store.Store, t backuptarget.Target) store.Store {
	return below{root, strings.TrimPrefix(t.Directory+"/", "/backup/")}
}

func (b below) Put(ctx context.Context, name string, content io.Reader, size int64) error {
	return b.Store.Put(ctx, b.dir+name, content, size)
}

func (b below) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	return b.Store.Get(ctx, b.dir+name)
}

func (b below) Remove(ctx context.Context, name string) error { return b.Store.Remove(ctx, b.dir+name) }

func (b below) List(ctx context.Context, prefix string, fn func(store.File) error) error {
	return b.Store.List(ctx, b.dir+prefix, func(f store.File) error {
		return fn(store.File{Name: strings.TrimPrefix(f.Name, b.dir), Size: f.Size})
	})
}

func (w *world) member(id uint64) *runningMember {
	return locked(w, func() *runningMember { return w.running[id] })
}

func (w *world) config(id uint64) Config {
	members := []*kvdpb.Member{{Id: 1, Name: "m1"}, {Id: 2, Name: "m2"}}
	return Config{
		Member: id, Sequencer: func() uint64 { return 2 }, Watch: w.watch, Save: w.save,
		Barrier: noBarrier, Record: w.recorder(&w.noted), Logger: zap.NewNop(),
		View: func() *clusterstate.View {
			return &clusterstate.View{ClusterID: 7, Incarnation: w.incarnation.Load(), Members: members, Auth: w.now().auth, Settings: w.settings}
		},
		Changed: func() <-chan struct{} { return locked(w, func() chan struct{} { return w.changed }) },
		Alive:   func(id uint64) bool { return w.member(id) != nil },
		Conn: func(id uint64) (grpc.ClientConnInterface, error) {
			if m := w.member(id); m != nil {
				return testutil.ConnFunc(func(ctx context.Context, req any) (proto.Message, error) {
					return m.Report(ctx, req.(*kvdpb.ArchiverReportRequest))
				}), nil
			}
			return nil, fmt.Errorf("member %d is down", id)
		},
		Current: func(context.Context) (int64, error) { return w.now().revision, nil },
		Oldest:  func() int64 { return locked(w, func() int64 { return w.oldest }) },
		Hash:    func(context.Context, int64) (uint32, error) { return 0, errors.ErrUnsupported },
		PointsInTime: func(first, last int64) []archive.PointInTime {
			all := locked(w, func() []archive.PointInTime { return slices.Clone(w.pointsInTime) })
			return slices.DeleteFunc(all, func(m archive.PointInTime) bool { return m.Revision < first || m.Revision > last })
		},
		Newest: func() archive.PointInTime {
			return locked(w, func() archive.PointInTime { return w.pointsInTime[len(w.pointsInTime)-1] })
		},
		Leases: func(context.Context) (all []lease.Info, _ error) {
			for id, ttl := range w.now().leases {
				all = append(all, lease.Info{ID: id, TTL: ttl})
			}
			return all, nil
		},
		Configuration: func() *kvdpb.ArchiveConfig { return w.now().config },
		Open:          func(_ context.Context, t backuptarget.Target) (store.Store, error) { return storeAt(w.storage, t), nil },
		Included:      w.includedConfig(),
	}
}

// slowIntervals lengthens the archiver's intervals, so that simulating a month of virtual time
// stays cheap.
var slowIntervals = intervals{look: 25 * time.Second, leases: time.Minute, heartbeat: 15 * time.Minute, survey: time.Hour, copies: 15 * time.Minute}

func (w *world) start(id uint64) {
	a := New(w.config(id))
	a.each(func(a *Archiver) { a.intervals = slowIntervals })
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	w.mu.Lock()
	defer w.mu.Unlock()
	w.running[id] = &runningMember{a, func() { cancel(); running.Wait() }}
	running.Go(func() { a.Run(ctx) })
}

// crash stops a member without a last flush.
func (w *world) crash(id uint64) {
	if m := w.member(id); m != nil {
		m.stop()
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.running, id)
	}
}

// report returns the report of the first member that is writing the backup. For a tenant, it covers
// the tenant's part of the host cluster's backup.
func (w *world) report() *kvdpb.ArchiverReport {
	for _, id := range []uint64{1, 2} {
		if m := w.member(id); m != nil {
			if r := m.Describe(); cmp.Or(r.AlsoIncluded, r).Writing {
				return cmp.Or(r.AlsoIncluded, r)
			}
		}
	}
	return nil
}
