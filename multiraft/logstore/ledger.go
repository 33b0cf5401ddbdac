package logstore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/wal"
)

// ledger remembers, in a small file beside the store, how many bytes of its newest files the disk
// has confirmed. It tells a log whose end a crash has torn from one that has lost what was
// acknowledged.
//
//   - It is written after each sync, before anybody learns of that sync, and not synced itself: a
//     process that is killed leaves it exact, a machine that loses power an older one.
//   - So it never claims more than was durable, and an older state of it is true as well. That is
//     why a failure to write it is of no consequence, and why it has two slots that take turns.
//   - Claims about write-ahead logs hold for those that the manifest still needs.
type ledger struct {
	file vfs.File

	mu struct {
		sync.Mutex
		generation uint64
		// claims are in the order in which the files were begun.
		claims []claim
		buf    []byte
	}
}

// claim says how much of a file is durable.
type claim struct {
	manifest bool
	number   uint64
	bytes    int64
}

const (
	ledgerName  = "synced"
	ledgerMagic = "kvdsync1"
	// ledgerSlot is the room for one state.
	ledgerSlot = 1 << 10
	claimBytes = 1 + 8 + 8
	// mostClaims is more than there are files that matter: the manifest and its successor, and one
	// write-ahead log for each memtable.
	mostClaims = 16
)

// openLedger opens or creates the ledger of a store.
func openLedger(fs vfs.FS, dir string) (*ledger, error) {
	err := fs.MkdirAll(dir, 0o755)
	var file vfs.File
	if err == nil {
		file, err = fs.OpenReadWrite(fs.PathJoin(dir, ledgerName), "kvd-ledger")
	}
	if err != nil {
		return nil, fmt.Errorf("logstore: %w", err)
	}
	l := &ledger{file: file}
	b := make([]byte, 2*ledgerSlot)
	// What cannot be read says nothing.
	n, _ := file.ReadAt(b, 0)
	for slot := 0; slot < n; slot += ledgerSlot {
		if generation, claims, ok := decodeLedger(b[slot:min(n, slot+ledgerSlot)]); ok && generation > l.mu.generation {
			l.mu.generation, l.mu.claims = generation, claims
		}
	}
	if l.mu.generation == 0 && len(bytes.Trim(b, "\x00")) > 0 {
		// A crash never leaves that, and without the ledger one more damage may go unnoticed.
		return nil, errors.Join(corrupt(fs.PathJoin(dir, ledgerName), 0, "it does not belong to this store"), file.Close())
	}
	if n < len(b) {
		// Later writes need no room on the disk.
		if _, err := file.WriteAt(b, 0); err != nil {
			return nil, fmt.Errorf("logstore: writing %s: %w", ledgerName, errors.Join(err, file.Close()))
		}
	}
	return l, nil
}

func decodeLedger(b []byte) (generation uint64, claims []claim, ok bool) {
	const head = len(ledgerMagic) + 8 + 1
	if len(b) < head || string(b[:len(ledgerMagic)]) != ledgerMagic || b[head-1] > mostClaims {
		return 0, nil, false
	}
	end := head + int(b[head-1])*claimBytes
	if len(b) < end+4 || binary.BigEndian.Uint32(b[end:]) != crc32.Checksum(b[:end], castagnoli) {
		return 0, nil, false
	}
	for at := head; at < end; at += claimBytes {
		claims = append(claims, claim{
			manifest: b[at] != 0, number: binary.BigEndian.Uint64(b[at+1:]), bytes: int64(binary.BigEndian.Uint64(b[at+9:])),
		})
	}
	return binary.BigEndian.Uint64(b[len(ledgerMagic):]), claims, true
}

// writeLocked writes the claims into the slot that is older.
func (l *ledger) writeLocked() error {
	l.mu.generation++
	b := append(l.mu.buf[:0], ledgerMagic...)
	b = binary.BigEndian.AppendUint64(b, l.mu.generation)
	b = append(b, byte(len(l.mu.claims)))
	for _, c := range l.mu.claims {
		kind := byte(0)
		if c.manifest {
			kind = 1
		}
		b = binary.BigEndian.AppendUint64(append(b, kind), c.number)
		b = binary.BigEndian.AppendUint64(b, uint64(c.bytes))
	}
	b = binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
	l.mu.buf = b
	_, err := l.file.WriteAt(b, int64(l.mu.generation%2)*ledgerSlot)
	return err
}

// claimed returns how much of a file is known to be durable.
func (l *ledger) claimed(manifest bool, number uint64) int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.mu.claims {
		if c.manifest == manifest && c.number == number {
			return c.bytes
		}
	}
	return 0
}

// logs lists the write-ahead logs of which something is durable.
func (l *ledger) logs() []uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	var all []uint64
	for _, c := range l.mu.claims {
		if !c.manifest && c.bytes > 0 {
			all = append(all, c.number)
		}
	}
	return all
}

// confirmed notes that the disk has confirmed a file up to a length.
func (l *ledger) confirmed(manifest bool, number uint64, bytes int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := slices.IndexFunc(l.mu.claims, func(c claim) bool { return c.manifest == manifest && c.number == number })
	first := i < 0
	if first {
		if len(l.mu.claims) == mostClaims {
			l.mu.claims = slices.Delete(l.mu.claims, 0, 1)
		}
		i = len(l.mu.claims)
		l.mu.claims = append(l.mu.claims, claim{manifest: manifest, number: number})
	}
	l.mu.claims[i].bytes = max(l.mu.claims[i].bytes, bytes)
	if l.writeLocked() == nil && first {
		// That there is a claim about a file at all outlives a loss of power.
		_ = l.file.SyncData()
	}
}

// forget drops the claim about a write-ahead log that is removed or written anew.
func (l *ledger) forget(number uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.claims = slices.DeleteFunc(l.mu.claims, func(c claim) bool { return !c.manifest && c.number == number })
}

// notingFS is a file system that tells the ledger of syncs.
type notingFS struct {
	vfs.FS
	ledger *ledger
	// lazy leaves write-ahead logs to the operating system: a sync there only sees to it that all
	// was written.
	lazy bool
	// erasing makes new write-ahead logs start empty, and not as a recycled file.
	erasing atomic.Bool
}

// Unwrap implements vfs.FS.
func (f *notingFS) Unwrap() vfs.FS { return f.FS }

// Create implements vfs.FS.
func (f *notingFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := f.FS.Create(name, category)
	if err != nil {
		return nil, err
	}
	return f.note(name, file), nil
}

// ReuseForWrite implements vfs.FS.
func (f *notingFS) ReuseForWrite(oldname, newname string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if f.erasing.Load() {
		if err := f.Remove(oldname); err != nil && !errors.Is(err, os.ErrNotExist) {
			return nil, err
		}
		return f.Create(newname, category)
	}
	if number, manifest, ok := parseName(f.PathBase(oldname)); ok && !manifest {
		f.ledger.forget(number)
	}
	file, err := f.FS.ReuseForWrite(oldname, newname, category)
	if err != nil {
		return nil, err
	}
	return f.note(newname, file), nil
}

// Remove implements vfs.FS.
func (f *notingFS) Remove(name string) error {
	if number, manifest, ok := parseName(f.PathBase(name)); ok && !manifest {
		f.ledger.forget(number)
	}
	return f.FS.Remove(name)
}

func (f *notingFS) note(name string, file vfs.File) vfs.File {
	number, manifest, ok := parseName(f.PathBase(name))
	if !ok {
		return file
	}
	return &notedFile{File: file, ledger: f.ledger, number: number, manifest: manifest, lazy: f.lazy && !manifest}
}

// parseName tells which write-ahead log or manifest a file is.
func parseName(name string) (number uint64, manifest, ok bool) {
	if n, part, ok := wal.ParseLogFilename(name); ok && part == 0 {
		return uint64(n), false, true
	}
	if n, err := fmt.Sscanf(name, "MANIFEST-%d", &number); err == nil && n == 1 {
		return number, true, true
	}
	return 0, false, false
}

// notedFile is a file that is written from its beginning.
type notedFile struct {
	vfs.File
	ledger   *ledger
	number   uint64
	manifest bool
	lazy     bool
	written  atomic.Int64
}

func (f *notedFile) Write(b []byte) (int, error) {
	n, err := f.File.Write(b)
	f.written.Add(int64(n))
	return n, err
}

// Preallocate gives a write-ahead log its length together with its room on the disk: a file that
// grows with each write has its new length written by each sync as well. What lies behind the last
// record is then no record, as in logs that are written anew.
func (f *notedFile) Preallocate(offset, length int64) error {
	if err := f.File.Preallocate(offset, length); err != nil || f.manifest {
		return err
	}
	last := offset + length - 1
	if last < f.written.Load() {
		return nil
	}
	_, err := f.File.WriteAt([]byte{0}, last)
	return err
}

func (f *notedFile) Sync() error     { return f.confirm(f.File.Sync) }
func (f *notedFile) SyncData() error { return f.confirm(f.File.SyncData) }

func (f *notedFile) confirm(sync func() error) error {
	if f.lazy {
		return nil
	}
	written := f.written.Load()
	if err := sync(); err != nil {
		return err
	}
	if written > 0 {
		f.ledger.confirmed(f.manifest, f.number, written)
	}
	return nil
}
