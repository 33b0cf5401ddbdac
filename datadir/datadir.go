package datadir

import (
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/version"
)

// Format is the layout version of a data directory at cluster compatibility level 0. Directories at
// higher levels have the layout version levelFormat.
const Format = 1

// levelFormat is the layout version of a data directory that records a cluster compatibility level.
// The first kvd release, which does not know about levels, rejects this version.
const levelFormat = 2

const (
	lockName     = "LOCK"
	identityName = "kvd.json"
)

// Identity is the content of a data directory's identity file (kvd.json). It says which member of
// which cluster the directory belongs to. For a given member, only Level, Left, Incarnation,
// PeerURLs, ForcedFrom and LateMembers change after it is written.
type Identity struct {
	// Format is the version of the layout.
	Format int `json:"format"`
	// ClusterID and MemberID are etcd's 64-bit ids, in hexadecimal.
	ClusterID ID `json:"cluster_id"`
	MemberID  ID `json:"member_id"`
	// Name is the member's name at its first start. It is meant for human readers.
	Name string `json:"name"`
	// Replica and Peers are set if the member joined a running cluster. Replica is the ID of its
	// replica in the placement group. Peers lists the other members and their URLs at the time of
	// joining.
	Replica uint64 `json:"placement_replica,omitempty"`
	Peers   []Peer `json:"peers,omitempty"`
	// Level is the highest cluster compatibility level whose data formats the directory may
	// contain. It never decreases.
	Level version.Level `json:"level,omitempty"`
	// Left means that the member has left its cluster gracefully, so other members have all its
	// data.
	Left bool `json:"left,omitempty"`
	// Incarnation is the cluster's incarnation ID, and PeerURLs are the member's URLs in the member
	// list. Both are copied from the cluster state once the member has caught up.
	Incarnation ID       `json:"incarnation,omitempty"`
	PeerURLs    []string `json:"peer_urls,omitempty"`
	// ForcedFrom lists the incarnation IDs that --force-new-cluster has replaced on this member.
	ForcedFrom []ID `json:"forced_from,omitempty"`
	// LateMembers lists the members that were missing when the cluster rose from below level 7 (see
	// package version).
	LateMembers []ID `json:"late_members,omitempty"`
}

// Peer holds the ID and peer URLs that another member had when this member joined the cluster.
type Peer struct {
	MemberID ID       `json:"member_id"`
	PeerURLs []string `json:"peer_urls"`
}

// ID is a 64-bit id that is written in hexadecimal, as etcd shows ids.
type ID uint64

// MarshalText writes the id in hexadecimal.
func (id ID) MarshalText() ([]byte, error) { return fmt.Appendf(nil, "%016x", uint64(id)), nil }

// UnmarshalText reads a hexadecimal id.
func (id *ID) UnmarshalText(text []byte) error {
	var v uint64
	if n, err := fmt.Sscanf(string(text), "%016x", &v); err != nil || n != 1 {
		return fmt.Errorf("%q is not a hexadecimal ID", text)
	}
	*id = ID(v)
	return nil
}

// Dir is a locked data directory.
type Dir struct {
	path string
	lock *os.File
	// others lists the files that were already in a new data directory and do not belong to kvd.
	others   []string
	identity atomic.Pointer[Identity]
	// raising serializes the writes of the identity file (the stamp).
	raising sync.Mutex
}

// Open creates the data directory if necessary, locks it and reads its identity file. It fails if
// another process has locked the directory, or if the directory holds another database's data.
func Open(path string) (*Dir, error) {
	if err := os.MkdirAll(path, 0o700); err != nil {
		return nil, fmt.Errorf("create data directory: %w", err)
	}
	others, err := checkContents(path)
	if err != nil {
		return nil, err
	}
	lock, err := takeLock(path)
	if err != nil {
		return nil, err
	}
	d := &Dir{path: path, lock: lock, others: others}
	if err = d.readIdentity(); err == nil {
		err = d.keepEtcdOut()
	}
	if err != nil {
		lock.Close()
		return nil, err
	}
	return d, nil
}

func takeLock(path string) (*os.File, error) {
	lock, err := os.OpenFile(filepath.Join(path, lockName), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open lock of data directory: %w", err)
	}
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		lock.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, fmt.Errorf("data directory %q is in use by another process", path)
		}
		return nil, fmt.Errorf("lock data directory %q: %w", path, err)
	}
	return lock, nil
}

func (d *Dir) readIdentity() error {
	text, err := os.ReadFile(d.Join(identityName))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read stamp of data directory: %w", err)
	}
	var s Identity
	if err := json.Unmarshal(text, &s); err != nil {
		return fmt.Errorf("stamp %s of the data directory cannot be read: %w", d.Join(identityName), err)
	}
	switch {
	case s.Level > version.Newest:
		return fmt.Errorf("data directory %q belongs to a cluster at level %d, and was written by a newer kvd; "+
			"this kvd (%s) supports levels up to %d: start the version that last ran here, or a newer one",
			d.path, s.Level, version.Version, version.Newest)
	case s.Format > levelFormat || (s.Format == levelFormat && s.Level == version.Level0):
		return fmt.Errorf("data directory %q has format %d, written by a newer kvd; this kvd reads formats up to %d",
			d.path, s.Format, levelFormat)
	case s.Format < 1 || s.ClusterID == 0 || s.MemberID == 0:
		return fmt.Errorf("stamp %s of the data directory is not valid", d.Join(identityName))
	}
	d.identity.Store(&s)
	return nil
}

// Identity returns the identity of the directory, or nil if it is new.
func (d *Dir) Identity() *Identity { return d.identity.Load() }

// Level returns the cluster compatibility level that is recorded in the directory's identity file.
func (d *Dir) Level() version.Level {
	if s := d.identity.Load(); s != nil {
		return s.Level
	}
	return version.Level0
}

// Raise durably records a cluster compatibility level in the directory's identity file, unless that
// level or a higher one is already recorded. From then on, a kvd release that does not support the
// level refuses to open the directory.
func (d *Dir) Raise(level version.Level) error {
	if level <= d.Level() {
		return nil
	}
	d.raising.Lock()
	defer d.raising.Unlock()
	old := d.identity.Load()
	switch {
	case old == nil:
		return fmt.Errorf("data directory %q has no stamp that could be marked with a level", d.path)
	case level <= old.Level:
		return nil
	}
	s := *old
	s.Level = level
	return d.write(s)
}

// Record durably updates the identity file's Incarnation and PeerURLs, if they have changed.
func (d *Dir) Record(incarnation ID, peerURLs []string) error {
	d.raising.Lock()
	defer d.raising.Unlock()
	old := d.identity.Load()
	switch {
	case old == nil:
		return fmt.Errorf("data directory %q belongs to no member", d.path)
	case old.Incarnation == incarnation && slices.Equal(old.PeerURLs, peerURLs):
		return nil
	}
	s := *old
	if old.Incarnation != 0 && old.Incarnation != incarnation {
		s.ForcedFrom = append(slices.Clone(old.ForcedFrom), old.Incarnation)
	}
	s.Incarnation, s.PeerURLs = incarnation, peerURLs
	return d.write(s)
}

// RecordLateMembers durably replaces the identity file's LateMembers, if they have changed.
func (d *Dir) RecordLateMembers(members []uint64) error {
	var late []ID
	for _, id := range members {
		late = append(late, ID(id))
	}
	d.raising.Lock()
	defer d.raising.Unlock()
	old := d.identity.Load()
	switch {
	case old == nil:
		return fmt.Errorf("data directory %q belongs to no member", d.path)
	case slices.Equal(old.LateMembers, late):
		return nil
	}
	s := *old
	s.LateMembers = late
	return d.write(s)
}

// WriteIdentity durably writes the directory's identity file. The directory must be new, or its
// previous member must have left the cluster.
func (d *Dir) WriteIdentity(s Identity) error {
	d.raising.Lock()
	defer d.raising.Unlock()
	if old := d.identity.Load(); old != nil && !old.Left {
		return fmt.Errorf("data directory %q is stamped already", d.path)
	}
	return d.write(s)
}

// write replaces the identity file with s. The caller must hold d.raising.
func (d *Dir) write(s Identity) error {
	s.Format = Format
	if s.Level > version.Level0 {
		s.Format = levelFormat
	}
	text, err := json.MarshalIndent(s, "", "  ")
	if err != nil {
		return fmt.Errorf("encode stamp: %w", err)
	}
	if err := diskutil.WriteAtomically(d.Join(identityName), append(text, '\n')); err != nil {
		return fmt.Errorf("stamp data directory: %w", err)
	}
	d.identity.Store(&s)
	return d.keepEtcdOut()
}

// Join returns the path of a file or subdirectory in the data directory.
func (d *Dir) Join(elem ...string) string {
	return filepath.Join(append([]string{d.path}, elem...)...)
}

// Close releases the directory's lock.
func (d *Dir) Close() error { return d.lock.Close() }

// NewIncarnation returns a random ID for this run of the process. The ID is never zero, and differs
// between runs.
func NewIncarnation() (uint64, error) {
	var b [8]byte
	if _, err := rand.Read(b[:]); err != nil {
		return 0, fmt.Errorf("generate an incarnation ID: %w", err)
	}
	// Clear the top bit so that the ID also fits in a signed 64-bit integer. Set the lowest bit so
	// that the ID is never zero.
	return binary.BigEndian.Uint64(b[:])>>1 | 1, nil
}

// Leave durably records that the member has left its cluster, and that other members have all its
// data.
func (d *Dir) Leave() error {
	d.raising.Lock()
	defer d.raising.Unlock()
	old := d.identity.Load()
	if old == nil {
		return errors.New("the data directory belongs to no member")
	}
	s := *old
	s.Left = true
	return d.write(s)
}

// Renew removes the data of a member that has left its cluster, so that the directory can be
// reused. The identity file stays until the next member overwrites it. That makes the next member
// join a cluster instead of bootstrapping a new one.
func (d *Dir) Renew() error {
	if s := d.identity.Load(); s == nil || !s.Left {
		return errors.New("the member of this data directory has not left its cluster")
	}
	for _, name := range own {
		if err := os.RemoveAll(d.Join(name)); err != nil {
			return err
		}
	}
	return diskutil.SyncDir(d.path)
}

// Look reads a data directory's identity file without locking or changing the directory. It returns
// nil if the directory or the file does not exist. It returns the same errors as Open, except that
// it succeeds on a directory in use.
func Look(path string) (*Identity, error) {
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if _, err := checkContents(path); err != nil {
		return nil, err
	}
	d := &Dir{path: path}
	if err := d.readIdentity(); err != nil {
		return nil, err
	}
	return d.Identity(), nil
}
