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

	"github.com/kvd-io/kvd/internal/diskutil"
)

// ErrOutlived means that this data directory is an old disk image or a copy. The member has since
// run with another data directory, so this directory may lack acknowledged writes.
var ErrOutlived = errors.New("this data directory is not the newest one of its member")

// Runs detects a member that was started from an old disk image of its data directory. Such a
// member could vote twice in a term, and would lack entries that it has acknowledged.
//
// A run is one process start. Runs numbers the runs of this member's data directory, and records
// the last run of every other member. A process that starts from an old image reuses a run number,
// so its peers reject it.
//
//   - The run number is saved just before the first handshake, so a number that peers may have seen
//     is never reused. A run without a handshake does not count, so an old image cannot reach the
//     current number by restarting repeatedly.
//   - The run number is part of the incarnation ID, which every handshake carries. kvd's first
//     release uses random incarnation IDs, and does not interpret those of other members.
//   - A data directory that a peer has rejected is marked as outdated, and is not used again.
//   - If two processes run as the same member, peers keep the one that is already connected and
//     reject the other (Mesh.rival).
//
// An image that was taken during the last run has the right run number, so Runs cannot detect it.
// Package lineage detects that case.
//
// A nil *Runs remembers nothing.
type Runs struct {
	path string
	run  uint64
	// introduced is set once the run number of this process has been saved to disk.
	introduced atomic.Bool

	// writing serializes writes of the file. It is locked before mu, which is released during I/O.
	writing sync.Mutex
	mu      struct {
		sync.Mutex
		stored storedRuns
	}
}

// storedRuns is the content of the JSON file.
type storedRuns struct {
	// Run is the number of the last process start that peers may have seen.
	Run uint64 `json:"run"`
	// Outlived, if not empty, says why the data directory is outdated and must no longer be used.
	Outlived string `json:"outlived,omitempty"`
	// Others maps the IDs of other members to their last incarnations, both in hexadecimal.
	Others map[string]string `json:"others,omitempty"`
	// PeerURLs are the peer URLs that the member was configured with when it last ran.
	PeerURLs []string `json:"peer-urls,omitempty"`
}

// An incarnation ID identifies one process start of a member. It has three parts:
//
//   - the constant countedMark (19 bits), which shows that the ID contains a run number;
//   - the run number, which counts the member's process starts (20 bits);
//   - 24 random bits.
//
// kvd's first release uses fully random IDs. About one in half a million of those IDs contains
// countedMark by accident.
const (
	chanceBits  = 24
	runBits     = 20
	countedMark = 0x5d3a7
	lastRun     = 1<<runBits - 1
)

// runOf returns the run number (the count of process starts) in an incarnation ID, or 0 if the ID
// has none.
func runOf(incarnation uint64) uint64 {
	if incarnation>>(chanceBits+runBits) != countedMark {
		return 0
	}
	return incarnation >> chanceBits & lastRun
}

// OpenRuns loads the file that records the members' process starts. Call it at startup. The result
// is valid even if the error wraps ErrOutlived.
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

// Incarnation returns the ID of this process start (the incarnation ID). The ID combines the number
// of process starts so far with the argument, which must be a random number.
func (r *Runs) Incarnation(chance uint64) uint64 {
	return countedMark<<(chanceBits+runBits) | r.run<<chanceBits | chance&(1<<chanceBits-1)
}

// PeerURLs returns the URLs last saved by NotePeerURLs, if any.
func (r *Runs) PeerURLs() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.stored.PeerURLs
}

// NotePeerURLs saves the peer URLs of this process, so that they are available after a restart.
func (r *Runs) NotePeerURLs(urls []string) error {
	return r.change(func(s *storedRuns) bool {
		news := !slices.Equal(s.PeerURLs, urls)
		s.PeerURLs = urls
		return news
	})
}

// Renew prepares the data directory for starting a new cluster from its data. It forgets the other
// members' process starts, and clears the flag that marks the directory as outdated.
func (r *Runs) Renew() error {
	return r.change(func(s *storedRuns) bool {
		known := s.Outlived != "" || len(s.Others) > 0
		s.Outlived, s.Others = "", nil
		return known
	})
}

// change applies edit to the state, and writes the file if edit returns true.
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
		err = diskutil.WriteAtomically(r.path, append(b, '\n'))
	}
	if err != nil {
		return fmt.Errorf("peer: writing %s: %w", r.path, err)
	}
	return nil
}

// introduce saves the run number of this process to disk. It must be called before the incarnation
// ID, which contains that number, is sent to a peer.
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

// outlive durably marks the data directory as outdated.
func (r *Runs) outlive(reason string) error {
	if r == nil {
		return nil
	}
	return r.change(func(s *storedRuns) bool {
		s.Outlived = reason
		return true
	})
}

// check returns an error if a member's incarnation comes from an outdated data directory. That is
// the case if a later process start of the member has been seen, or a different process with the
// same run number.
func (r *Runs) check(member, incarnation uint64) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.checkLocked(member, incarnation)
}

func (r *Runs) checkLocked(member, incarnation uint64) error {
	last, err := strconv.ParseUint(r.mu.stored.Others[formatID(member)], 16, 64)
	run, known := runOf(incarnation), runOf(last)
	// Accept the process unless its run number (its count of process starts) is outdated. Run
	// numbers stop growing at lastRun, so they cannot be compared once they have reached that
	// value.
	if err != nil || run == 0 || run > known || incarnation == last || known == lastRun {
		return nil
	}
	return fmt.Errorf("member %016x was seen in a later run than this one, its number %d: "+
		"its data directory was copied, or restored from an older image", member, run)
}

// remember records a member's latest incarnation in memory. It reports whether the state has
// changed, in which case the caller persists it with store.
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

// rivalWait is used to decide whether another process with the same member ID is still alive. That
// process counts as alive if its connection receives data in two consecutive periods of this
// length. Members ping more often than that. Two periods are needed because data sent before a
// crash can still arrive in the first.
const rivalWait = time.Second

// admit decides whether an incarnation of another member may connect. It may block for a few
// seconds while it checks for a second process with that member ID.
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

// rememberRun records the incarnation ID of a member's process, once that process has passed all
// checks. The ID contains the number of process starts. The ID of a rejected process must not be
// recorded: the member's up-to-date data directory will use the same number at its next start, and
// would then be rejected too.
func (m *Mesh) rememberRun(member, incarnation uint64) {
	runs := m.cfg.Runs
	// Write in the background, because the file is needed only after this process restarts.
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

// rival reports whether a different incarnation of the member is still running. The connections of
// a process that has exited are closed or silent.
func (m *Mesh) rival(r *remote, incarnation uint64) bool {
	for ch := range r.in {
		if r.in[ch].rival(m.ctx, incarnation) {
			return true
		}
	}
	return false
}
