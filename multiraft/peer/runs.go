package peer

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/durable"
)

// ErrOutlived means that this member's data directory is an older image or a copy, and that another
// run has gone on without it: what the member acknowledged since is missing here.
var ErrOutlived = errors.New("this data directory is not the newest one of its member")

// Runs counts the runs of this member's data directory, and remembers the last run of each other
// member. So a process on an older image of a directory is known by a run that is not the next one,
// and is not let in: it would vote again, and lack what its member has acknowledged.
//
//   - A run that others may have heard of is never followed by another one of the same number: the
//     number is durable before the first handshake. A run that nobody heard of does not count, so
//     that an old image does not catch up by being started often.
//   - The number is part of the incarnation, which every handshake carries. Members of kvd's first
//     release draw incarnations by chance, and pass them on like any other.
//   - A directory that was refused is marked, and not used again.
//   - Of two processes at the same time, the one stays that is at work: see Mesh.rival.
//
// An image from the last run has the right number. Package lineage detects it.
//
// A nil *Runs remembers nothing.
type Runs struct {
	path string
	run  uint64
	// introduced: the number of this run is durable.
	introduced atomic.Bool

	// writing makes one write of the file at a time. It is taken before mu, which is not held
	// meanwhile.
	writing sync.Mutex
	mu      struct {
		sync.Mutex
		stored storedRuns
	}
}

// storedRuns is the file.
type storedRuns struct {
	// Run is the last one that others may know.
	Run uint64 `json:"run"`
	// Outlived says why the directory must not be used any more.
	Outlived string `json:"outlived,omitempty"`
	// Others are the last incarnations of other members, by their ids, both in hexadecimal.
	Others map[string]string `json:"others,omitempty"`
	// PeerURLs are those that the member was given in its last run.
	PeerURLs []string `json:"peer-urls,omitempty"`
}

// An incarnation that counts is countedMark in 19 bits, the run in 20 and chance in 24. One that
// was drawn by chance looks like that once in half a million times.
const (
	chanceBits  = 24
	runBits     = 20
	countedMark = 0x5d3a7
	lastRun     = 1<<runBits - 1
)

// runOf tells which run of a member's directory an incarnation is; 0 if it does not count.
func runOf(incarnation uint64) uint64 {
	if incarnation>>(chanceBits+runBits) != countedMark {
		return 0
	}
	return incarnation >> chanceBits & lastRun
}

// OpenRuns reads what is known at the start of a process. With an error that wraps ErrOutlived
// there is a result as well.
func OpenRuns(path string) (*Runs, error) {
	r := &Runs{path: path}
	b, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("peer: %w", err)
	}
	if err == nil {
		if err := json.Unmarshal(b, &r.mu.stored); err != nil {
			return nil, fmt.Errorf("peer: %s is damaged: %w", path, err)
		}
	}
	r.run = min(r.mu.stored.Run+1, lastRun)
	if r.mu.stored.Outlived != "" {
		return r, fmt.Errorf("%w: %s", ErrOutlived, r.mu.stored.Outlived)
	}
	return r, nil
}

// Incarnation makes a number that was drawn by chance this run's incarnation.
func (r *Runs) Incarnation(chance uint64) uint64 {
	return countedMark<<(chanceBits+runBits) | r.run<<chanceBits | chance&(1<<chanceBits-1)
}

// PeerURLs are those that this member was given in the last run that noted them, none if there was
// no such run.
func (r *Runs) PeerURLs() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.stored.PeerURLs
}

// NotePeerURLs notes those of this run for the next ones.
func (r *Runs) NotePeerURLs(urls []string) error {
	return r.change(func(s *storedRuns) bool {
		news := !slices.Equal(s.PeerURLs, urls)
		s.PeerURLs = urls
		return news
	})
}

// Renew forgets the other members, and that they went on without this one: it begins a cluster of
// its own.
func (r *Runs) Renew() error {
	return r.change(func(s *storedRuns) bool {
		known := s.Outlived != "" || len(s.Others) > 0
		s.Outlived, s.Others = "", nil
		return known
	})
}

// change changes what is stored, and writes it if edit says so.
func (r *Runs) change(edit func(*storedRuns) bool) error {
	r.writing.Lock()
	defer r.writing.Unlock()
	r.mu.Lock()
	var b []byte
	var err error
	changed := edit(&r.mu.stored)
	if changed {
		b, err = json.MarshalIndent(&r.mu.stored, "", "  ")
	}
	r.mu.Unlock()
	if changed && err == nil {
		err = durable.WriteFile(r.path, append(b, '\n'))
	}
	if err != nil {
		return fmt.Errorf("peer: writing %s: %w", r.path, err)
	}
	return nil
}

// introduce is called before this run's incarnation is told to anybody.
func (r *Runs) introduce() error {
	if r == nil || r.introduced.Load() {
		return nil
	}
	err := r.change(func(s *storedRuns) bool {
		s.Run = r.run
		return !r.introduced.Load()
	})
	if err == nil {
		r.introduced.Store(true)
	}
	return err
}

// outlive marks the directory.
func (r *Runs) outlive(reason string) error {
	if r == nil {
		return nil
	}
	return r.change(func(s *storedRuns) bool {
		s.Outlived = reason
		return true
	})
}

// check refuses a run of a member that comes after a later one, or after another one of the same
// number.
func (r *Runs) check(member, incarnation uint64) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.checkLocked(member, incarnation)
}

func (r *Runs) checkLocked(member, incarnation uint64) error {
	last, err := strconv.ParseUint(r.mu.stored.Others[formatID(member)], 16, 64)
	run, known := runOf(incarnation), runOf(last)
	// Where the numbers are used up, they tell nothing any more.
	if err != nil || run == 0 || run > known || incarnation == last || known == lastRun {
		return nil
	}
	return fmt.Errorf("member %016x was seen in a later run than this one, its number %d: "+
		"its data directory was copied, or restored from an older image", member, run)
}

// remember takes a run for a member's last one, and reports whether that is news, which store makes
// durable.
func (r *Runs) remember(member, incarnation uint64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	id, text := formatID(member), formatID(incarnation)
	if runOf(incarnation) == 0 || r.mu.stored.Others[id] == text || r.checkLocked(member, incarnation) != nil {
		return false
	}
	if r.mu.stored.Others == nil {
		r.mu.stored.Others = map[string]string{}
	}
	r.mu.stored.Others[id] = text
	return true
}

func (r *Runs) store() error { return r.change(func(*storedRuns) bool { return true }) }

// forget drops a member that is no longer part of the cluster.
func (r *Runs) forget(member uint64) error {
	if r == nil {
		return nil
	}
	return r.change(func(s *storedRuns) bool {
		_, known := s.Others[formatID(member)]
		delete(s.Others, formatID(member))
		return known
	})
}

// rivalWait is half of how long a connection is listened to, to learn whether its other end is at
// work: members ping more often than that, and what was sent before comes in the first half.
const rivalWait = time.Second

// admit decides whether a run of another member may take part. It may wait for a moment.
func (m *Mesh) admit(member, incarnation uint64) error {
	runs := m.cfg.Runs
	if runs == nil {
		return nil
	}
	if err := runs.check(member, incarnation); err != nil {
		return err
	}
	if m.rival(m.remote(member), incarnation) {
		return fmt.Errorf("another process is already running as member %016x: one of the two uses a copy of the data directory",
			member)
	}
	return nil
}

// rememberRun records a run that has passed all checks. A rejected run must not be recorded,
// because the member's newest directory will use the same number.
func (m *Mesh) rememberRun(member, incarnation uint64) {
	runs := m.cfg.Runs
	// The member need not wait for the disk: only after a restart of this process does it matter.
	if runs != nil && runs.remember(member, incarnation) && m.begin() {
		go func() {
			defer m.wg.Done()
			if err := runs.store(); err != nil {
				m.log.Warn("could not persist a member's run number; keeping it in memory", zap.Error(err))
			}
		}()
	}
}

// stopOutlived marks the data directory as unusable and stops this member.
func (m *Mesh) stopOutlived(reason string, cause error) {
	if m.cfg.OnOutlived == nil {
		return
	}
	if err := m.cfg.Runs.outlive(reason); err != nil {
		m.log.Warn("could not mark the data directory", zap.Error(err))
	}
	m.cfg.OnOutlived(fmt.Errorf("%w: %w", ErrOutlived, cause))
}

// rival reports whether another run of a member than the given one is at work. Connections of a
// process that has ended are closed, or silent.
func (m *Mesh) rival(r *remote, incarnation uint64) bool {
	for ch := range r.in {
		if r.in[ch].rival(m.ctx, incarnation) {
			return true
		}
	}
	return false
}
