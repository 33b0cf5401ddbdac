package archive

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/internal/syncutil"
	"github.com/kvd-io/kvd/internal/timeutil"
)

const (
	// HeartbeatWindow is the start of each minute, in which idle tenants should share their
	// heartbeats.
	HeartbeatWindow = 5 * time.Second
	// collectFor is how long a HeartbeatSharer waits after a heartbeat for those of the other
	// tenants.
	collectFor = HeartbeatWindow + 2*time.Second
	// storeTimeout limits one update of the shared file.
	storeTimeout = 30 * time.Second

	directory = "kvd-tenants/.idle/"
	dayFormat = "20060102"
	day       = 24 * time.Hour
)

// HeartbeatSharer collects the heartbeats of one member's idle tenants and stores them together.
type HeartbeatSharer struct {
	open func(context.Context, backuptarget.Target) (store.Store, error)
	keep func() time.Duration
	log  *zap.Logger
	news chan struct{}

	mu struct {
		sync.Mutex
		file *sharedFile
	}
}

// sharedFile is the state of a member's shared file in one backup.
type sharedFile struct {
	// target and id identify the host cluster's backup.
	target, id string
	run        uint64
	// entries has one heartbeat for each timeline directory. failing is set if the last update
	// failed. Sharer.mu guards both.
	entries map[string]*entry
	failing bool

	// Only Run uses the other fields. name is the file's name at the last update.
	store store.Store
	name  string
}

type entry struct {
	name    string
	content []byte
	added   time.Time
	// stored is nil once it has been called.
	stored func()
}

// NewHeartbeatSharer returns a HeartbeatSharer that stores nothing until Run is called. keep
// returns the backup's retention period.
func NewHeartbeatSharer(open func(context.Context, backuptarget.Target) (store.Store, error), keep func() time.Duration, log *zap.Logger) *HeartbeatSharer {
	return &HeartbeatSharer{open: open, keep: keep, log: log, news: make(chan struct{}, 1)}
}

// Share queues a heartbeat for the backup at hostTarget, in place of the last one of its timeline.
// name is its path relative to that target. Share calls stored, from another goroutine, once the
// heartbeat is in the storage. It returns false while the shared file cannot be stored, and the
// caller must then store the heartbeat itself.
//
// A nil content withdraws the timeline's heartbeat, because the tenant has stored a later file.
func (s *HeartbeatSharer) Share(hostTarget, name string, content []byte, stored func()) bool {
	timeline := path.Dir(path.Dir(name))
	id, _, _ := strings.Cut(path.Base(timeline), "-")
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.mu.file
	known := f != nil && f.target == hostTarget && f.id == id
	if content == nil {
		if known {
			delete(f.entries, timeline)
		}
		return true
	}
	if !known {
		f = &sharedFile{target: hostTarget, id: id, run: rand.Uint64(), entries: map[string]*entry{}}
		s.mu.file = f
	}
	f.entries[timeline] = &entry{name, content, time.Now(), stored}
	syncutil.Wake(s.news)
	return !f.failing
}

// Run updates the shared file until ctx ends.
func (s *HeartbeatSharer) Run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.news:
		}
		if !timeutil.Sleep(ctx, collectFor) {
			return
		}
		select {
		case <-s.news:
		default:
		}
		f, contents, waiting := s.collect()
		err := s.update(ctx, f, contents)
		s.mu.Lock()
		f.failing = err != nil
		s.mu.Unlock()
		if err != nil {
			s.log.Info("cannot store the heartbeats of idle tenants together; each tenant stores its own", zap.Error(err))
			continue
		}
		for _, stored := range waiting {
			stored()
		}
	}
}

// collect returns the content of the shared file, and the callbacks of the new heartbeats.
func (s *HeartbeatSharer) collect() (f *sharedFile, contents map[string][]byte, waiting []func()) {
	keep := s.keep()
	s.mu.Lock()
	defer s.mu.Unlock()
	f, contents = s.mu.file, map[string][]byte{}
	for timeline, e := range f.entries {
		if time.Since(e.added) > keep+day {
			delete(f.entries, timeline)
			continue
		}
		contents[e.name] = e.content
		if e.stored != nil {
			waiting, e.stored = append(waiting, e.stored), nil
		}
	}
	return f, contents, waiting
}

func (s *HeartbeatSharer) update(ctx context.Context, f *sharedFile, contents map[string][]byte) error {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	content, err := json.Marshal(contents)
	if err != nil {
		return err
	}
	if f.store == nil {
		where, err := backuptarget.Parse(f.target)
		if err != nil {
			return err
		}
		if f.store, err = s.open(ctx, where); err != nil {
			return err
		}
	}
	name, previous := fmt.Sprintf("%s-%016x.json", prefixOf(f.id, time.Now()), f.run), f.name
	if err := f.store.Put(ctx, name, bytes.NewReader(content), int64(len(content))); err != nil {
		f.store = nil // opening it again also reads the credentials again
		return err
	}
	f.name = name
	if name != previous {
		if err := s.removeOld(ctx, f, previous); err != nil {
			s.log.Info("cannot remove old heartbeats of idle tenants", zap.Error(err))
		}
	}
	return nil
}

// removeOld removes this process's previous file, and the expired files of other processes.
func (s *HeartbeatSharer) removeOld(ctx context.Context, f *sharedFile, previous string) error {
	oldest := prefixOf(f.id, time.Now().Add(-s.keep()-day))
	var names []string
	err := f.store.List(ctx, directory+f.id, func(file store.File) error {
		if file.Name < oldest || file.Name == previous {
			names = append(names, file.Name)
		}
		return nil
	})
	for _, name := range names {
		err = errors.Join(err, f.store.Remove(ctx, name))
	}
	return err
}

func prefixOf(id string, t time.Time) string { return directory + id + "-" + t.UTC().Format(dayFormat) }
