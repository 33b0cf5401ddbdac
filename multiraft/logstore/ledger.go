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

// ledger is a small file that records how many bytes of the newest write-ahead logs and manifests
// have been synced. These lengths distinguish a torn write at the end of a log, which is normal
// after a crash, from the loss of acknowledged data.
//
//   - The ledger is written after each sync, before the sync call returns. The ledger itself is
//     usually not synced. It is therefore exact after a process crash, but may be out of date after
//     a power loss.
//   - A recorded length never exceeds what is durable, so an out-of-date ledger is still valid.
//     Errors in writing the ledger can therefore be ignored.
//   - The file holds two copies. Writes alternate between them, so that one copy stays intact.
//   - The recorded length of a write-ahead log applies only while the manifest still needs that
//     log.
type ledger struct {
	file vfs.File

	mu struct {
		sync.Mutex
		// unsynced is set until the first record of each file is durable.
		unsynced   bool
		generation uint64
		// claims holds the synced length of each file, ordered from the oldest file to the newest.
		claims []claim
		buf    []byte
	}
}

// claim records up to which length a write-ahead log or manifest has been synced.
type claim struct {
	manifest bool
	number   uint64
	bytes    int64
}

const (
	ledgerName  = "synced"
	ledgerMagic = "kvdsync1"
	// ledgerSlot is the size, in bytes, of each of the two copies (slots) in the ledger file.
	// Writes alternate between them.
	ledgerSlot = 1 << 10
	claimBytes = 1 + 8 + 8
	// maxClaims limits the number of files whose synced length the ledger records. It exceeds the
	// number of relevant files: the manifest, its successor, and one write-ahead log per memtable.
	maxClaims = 16
)

// openLedger opens or creates the file that records the synced lengths of a store's write-ahead
// logs and manifests.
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
	// Ignore a read error. An unreadable ledger file is treated as if it recorded no synced
	// lengths.
	n, _ := file.ReadAt(b, 0)
	for slot := 0; slot < n; slot += ledgerSlot {
		if generation, claims, ok := decodeLedger(b[slot:min(n, slot+ledgerSlot)]); ok && generation > l.mu.generation {
			l.mu.generation, l.mu.claims = generation, claims
		}
	}
	if l.mu.generation == 0 && len(bytes.Trim(b, "\x00")) > 0 {
		// The file has data, but neither of its two copies is valid. A crash cannot cause that, so
		// report corruption. Continuing without the ledger could hide other corruption.
		return nil, errors.Join(corrupt(fs.PathJoin(dir, ledgerName), 0, "it does not belong to this store"), file.Close())
	}
	if n < len(b) {
		// Allocate the whole file now, so that later writes succeed on a full disk.
		if _, err := file.WriteAt(b, 0); err != nil {
			return nil, fmt.Errorf("logstore: writing %s: %w", ledgerName, errors.Join(err, file.Close()))
		}
	}
	return l, nil
}

func decodeLedger(b []byte) (generation uint64, claims []claim, ok bool) {
	const head = len(ledgerMagic) + 8 + 1
	if len(b) < head || string(b[:len(ledgerMagic)]) != ledgerMagic || b[head-1] > maxClaims {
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

// writeLocked writes the synced lengths to the ledger file. It overwrites the older of the file's
// two copies, so that a torn write leaves the other copy intact.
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

// claimed returns how many bytes of a write-ahead log or manifest are known to be durable, or 0 if
// the file is not recorded.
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

// written reports whether the ledger has ever recorded a sync.
func (l *ledger) written() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.generation > 0
}

// logs returns the numbers of the write-ahead logs that have synced data.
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

// confirmed records that a file has been synced up to the given length.
func (l *ledger) confirmed(manifest bool, number uint64, bytes int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := slices.IndexFunc(l.mu.claims, func(c claim) bool { return c.manifest == manifest && c.number == number })
	first := i < 0
	if first {
		if len(l.mu.claims) == maxClaims {
			l.mu.claims = slices.Delete(l.mu.claims, 0, 1)
		}
		i = len(l.mu.claims)
		l.mu.claims = append(l.mu.claims, claim{manifest: manifest, number: number})
	}
	l.mu.claims[i].bytes = max(l.mu.claims[i].bytes, bytes)
	l.mu.unsynced = l.mu.unsynced || first
	if l.writeLocked() == nil && l.mu.unsynced {
		// Sync the ledger when it gets its first record of a write-ahead log or manifest. Even
		// after a power loss, the ledger then shows that this log or manifest must exist.
		l.mu.unsynced = l.file.SyncData() != nil
	}
}

// forget drops the recorded length of a write-ahead log that is being removed or recycled.
func (l *ledger) forget(number uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.claims = slices.DeleteFunc(l.mu.claims, func(c claim) bool { return !c.manifest && c.number == number })
}

// notingFS is a file system that records the synced length of each write-ahead log and manifest in
// the store's [ledger].
type notingFS struct {
	vfs.FS
	ledger *ledger
	// lazy makes the file system skip the syncs of write-ahead logs. A Pebble commit then only
	// passes its data to the operating system.
	lazy bool
	// erasing is set while deleted entries are being erased from disk. New write-ahead logs are
	// then created empty, instead of recycling an old file.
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

// parseName parses the file name of a write-ahead log or manifest.
func parseName(name string) (number uint64, manifest, ok bool) {
	if n, part, ok := wal.ParseLogFilename(name); ok && part == 0 {
		return uint64(n), false, true
	}
	if n, err := fmt.Sscanf(name, "MANIFEST-%d", &number); err == nil && n == 1 {
		return number, true, true
	}
	return 0, false, false
}

// notedFile is a write-ahead log or manifest that records its length in the [ledger] after each
// sync. It must be written sequentially from offset 0.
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

// Preallocate reserves disk space. For a write-ahead log, it also extends the file to the reserved
// length. Otherwise the file would grow with each write, and each sync would have to persist the
// new length. The unwritten bytes at the end are harmless: as in a recycled log, they do not form a
// valid record.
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
