package logstore

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
)

const (
	spoolSuffix = ".cmds"
	// pageBytes is the alignment of the commands in a command file, so that a write never modifies
	// a disk page that holds an earlier write.
	pageBytes = 4 << 10
	// spareFiles is the number of unused command files that are kept for reuse, about as many as
	// one snapshot frees. Overwriting a file is cheaper than creating one and syncing its growing
	// length.
	spareFiles = 6
	// wastedFiles is the disk space that obsolete commands may occupy without triggering a
	// compaction of the files that store large commands. The unit is the size limit of one file.
	wastedFiles = 4
	// Limits on the number of files that store large Raft commands. These files share a disk with
	// the write-ahead log, and that disk may be small. Up to baseFiles files are allowed on any
	// disk. More than about 30 busy shards need more files than that. So up to maxFiles files are
	// allowed, as long as their total size is below the free disk space divided by
	// freeSpaceDivisor.
	baseFiles        = 32
	maxFiles         = 256
	freeSpaceDivisor = 16
)

// spool is a set of append-only files that store the large commands of Raft entries outside Pebble.
// It does not know which entries the commands belong to, so the caller must release each command
// that it no longer needs. See large_commands.go.
type spool struct {
	fs  vfs.FS
	dir string
	// fileBytes is the size limit of a file. Only a single larger command can exceed it.
	fileBytes int64
	// written counts the bytes of commands since the store was opened.
	written atomic.Uint64

	mu struct {
		sync.Mutex
		files map[uint64]*spoolFile
		// last is the highest file number that has been assigned.
		last uint64
		// current is the file being appended to, or nil. out is its open handle.
		current *spoolFile
		out     vfs.File
		spares  []*spoolFile
	}
}

// spoolFile is one file of a spool.
type spoolFile struct {
	number uint64
	// used is the number of bytes written to the file, or 0 if the file is kept for reuse. spool.mu
	// guards it.
	used int64
	// live is the total size, in bytes, of the commands in this file that are still needed.
	live atomic.Int64
	// sealed means that the file must be removed instead of reused, because its contents are being
	// erased. spool.mu guards it.
	sealed bool
}

// place is the location of a large command in the command files, and the command's CRC-32C.
type place struct {
	file, at    uint64
	length, sum uint32
}

// openSpool lists the existing files of large commands in dir. Each file is treated as full, so no
// commands are appended to it. All commands in the files are treated as obsolete until the caller
// marks them as needed with the claim method.
func openSpool(fsys vfs.FS, dir string, fileBytes int64) (*spool, error) {
	p := &spool{fs: fsys, dir: dir, fileBytes: fileBytes}
	p.mu.files = make(map[uint64]*spoolFile)
	names, err := fsys.List(dir)
	if err != nil {
		return nil, fmt.Errorf("logstore: %w", err)
	}
	for _, name := range names {
		digits, ok := strings.CutSuffix(name, spoolSuffix)
		number, err := strconv.ParseUint(digits, 10, 63)
		if !ok || err != nil || fsys.PathJoin(dir, name) != p.path(number) {
			continue
		}
		info, err := fsys.Stat(p.path(number))
		if err != nil {
			return nil, fmt.Errorf("logstore: %w", err)
		}
		p.mu.files[number] = &spoolFile{number: number, used: max(info.Size(), 1)}
		p.mu.last = max(p.mu.last, number)
	}
	return p, nil
}

func (p *spool) path(number uint64) string {
	return p.fs.PathJoin(p.dir, fmt.Sprintf("%06d%s", number, spoolSuffix))
}

// claim marks a large command in an existing file as still needed, and returns that file. It is for
// commands that were written before the store was opened.
func (p *spool) claim(at place) (*spoolFile, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f := p.mu.files[at.file]
	if f == nil {
		return nil, fmt.Errorf("%w: there is no %s", ErrLost, p.path(at.file))
	}
	if size := uint64(f.used); at.at > size || uint64(at.length) > size-at.at {
		return nil, corrupt(p.path(at.file), f.used, "the file ends there, within or before a command")
	}
	f.live.Add(int64(at.length))
	return f, nil
}

// write appends and syncs the commands, and returns their locations. If the spool is full, it
// writes nothing and returns nil.
func (p *spool) write(cmds [][]byte) ([]filed, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.fullLocked() {
		return nil, nil
	}
	all := make([]filed, len(cmds))
	for i, cmd := range cmds {
		size := int64(len(cmd))
		if f := p.mu.current; f == nil || f.used+size > p.fileBytes {
			if err := p.turnLocked(); err != nil {
				return nil, err
			}
		}
		f := p.mu.current
		if _, err := p.mu.out.WriteAt(cmd, f.used); err != nil {
			return nil, err
		}
		all[i] = filed{in: f, place: place{file: f.number, at: uint64(f.used), length: uint32(size), sum: crc32.Checksum(cmd, castagnoli)}}
		f.used += (size + pageBytes - 1) &^ (pageBytes - 1)
		f.live.Add(size)
		p.written.Add(uint64(size))
	}
	return all, p.mu.out.SyncData()
}

// fullLocked reports whether the spool has reached its size limit.
func (p *spool) fullLocked() bool {
	var used int64
	for _, f := range p.mu.files {
		used += f.used
	}
	if used < baseFiles*p.fileBytes {
		return false
	}
	disk, err := p.fs.GetDiskUsage(p.dir)
	return err != nil || used >= min(maxFiles*p.fileBytes, int64(disk.AvailBytes/freeSpaceDivisor))
}

// turnLocked syncs and closes the current file, and switches to a spare or new file.
func (p *spool) turnLocked() error {
	if p.mu.out != nil {
		if err := errors.Join(p.mu.out.SyncData(), p.closeLocked()); err != nil {
			return err
		}
	}
	var f *spoolFile
	if len(p.mu.spares) > 0 {
		f, p.mu.spares = p.mu.spares[0], p.mu.spares[1:]
	} else {
		p.mu.last++
		f = &spoolFile{number: p.mu.last}
		p.mu.files[f.number] = f
	}
	out, err := p.fs.OpenReadWrite(p.path(f.number), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	// Sync the directory even if the file is reused, because the process that created the file may
	// have crashed before it synced the directory.
	dir, err := p.fs.OpenDir(p.dir)
	if err == nil {
		err = errors.Join(dir.Sync(), dir.Close())
	}
	if err != nil {
		return errors.Join(err, out.Close())
	}
	p.mu.current, p.mu.out = f, out
	return nil
}

func (p *spool) closeLocked() error {
	out := p.mu.out
	p.mu.current, p.mu.out = nil, nil
	if out == nil {
		return nil
	}
	return out.Close()
}

func (p *spool) close() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.closeLocked()
}

// read returns a command in a newly allocated buffer.
func (p *spool) read(at place) ([]byte, error) {
	path := p.path(at.file)
	f, err := p.fs.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w: there is no %s", ErrLost, path)
	}
	if err != nil {
		return nil, fmt.Errorf("logstore: reading: %w", err)
	}
	defer f.Close()
	cmd := make([]byte, at.length)
	n, err := f.ReadAt(cmd, int64(at.at))
	switch {
	case n < len(cmd) && !errors.Is(err, io.EOF):
		return nil, fmt.Errorf("logstore: reading %s: %w", path, err)
	case n < len(cmd) || crc32.Checksum(cmd, castagnoli) != at.sum:
		return nil, corrupt(path, int64(at.at), "the command there does not match what was written")
	}
	return cmd, nil
}

// emptiest picks the file of large commands that is best to compact: the file with the fewest live
// bytes. A command is live if a log entry still refers to it. emptiest ignores the file that is
// being appended to, and files without live commands.
//
// It returns nil if compaction is not worthwhile. Compaction is worthwhile if, in the files
// considered, obsolete bytes > live bytes + wastedFiles * p.fileBytes.
func (p *spool) emptiest() (found *spoolFile) {
	p.mu.Lock()
	defer p.mu.Unlock()
	var needed, dead int64
	for _, f := range p.mu.files {
		live := f.live.Load()
		if f == p.mu.current || live == 0 {
			continue
		}
		needed, dead = needed+live, dead+f.used-live
		if found == nil || live < found.live.Load() {
			found = f
		}
	}
	if dead <= needed+wastedFiles*p.fileBytes {
		return nil
	}
	return found
}

// unneeded returns the command files that can be freed: they are no longer appended to, and no log
// entry refers to any of their commands.
func (p *spool) unneeded() (all []*spoolFile) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, f := range p.mu.files {
		if f != p.mu.current && f.used > 0 && f.live.Load() == 0 {
			all = append(all, f)
		}
	}
	return all
}

// retire keeps a command file that is no longer needed for reuse, or removes it.
func (p *spool) retire(f *spoolFile) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !f.sealed && len(p.mu.spares) < spareFiles && f.used <= p.fileBytes+pageBytes {
		f.used = 0
		p.mu.spares = append(p.mu.spares, f)
		return nil
	}
	delete(p.mu.files, f.number)
	return p.fs.Remove(p.path(f.number))
}
