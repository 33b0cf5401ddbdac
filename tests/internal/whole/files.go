package whole

import (
	"encoding/binary"
	"fmt"
	"io"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kvd-io/kvd/tests/internal/whole/disk"
)

// SharedDir is where World.Shared is mounted.
const SharedDir = "/shared"

// firstDescriptor is the start of the simulated file descriptor numbers. It is above all real
// descriptors, so that a system call that bypasses the simulator fails instead of using a real
// file.
const firstDescriptor = 1 << 20

// kernelFiles maps the paths of special files that exist on every simulated machine to their
// contents. /proc/self/statm gives a member a fixed memory use. Without that file, the member would
// ask the Go runtime, whose answer differs between runs.
var kernelFiles = map[string]string{"/dev/null": "", "/proc/self/statm": "50000 25000 0\n"}

// descriptors are the open files of a process.
type descriptors struct {
	opened uintptr
	open   map[uintptr]*file
}

type file struct {
	disk    *disk.Disk
	node    *disk.Node
	appends bool
	offset  int64
	// unlisted holds the directory entries that the getdents system call has not returned yet. It
	// is filled when the directory is read at offset 0.
	unlisted []string
}

// root returns the path at which this process sees the root of its disk. Each process gets a
// different path, because Pebble keeps a global list of the file paths that it has locked. That
// list still contains the files of killed members.
func (p *process) root() string { return fmt.Sprint("/run", p.id) }

// resolve looks up a path on the simulated disk. A relative path starts at the open directory
// dirfd, or at the disk's root if dirfd is not an open directory.
func (p *process) resolve(dirfd uintptr, path string, follow bool) (*disk.Disk, disk.Place, syscall.Errno) {
	d := p.machine.Disk
	from := d.Root
	if f := p.files.open[dirfd]; f != nil && !strings.HasPrefix(path, "/") {
		d, from = f.disk, f.node
	} else if rest, ok := strings.CutPrefix(path, SharedDir); ok {
		d, path = p.machine.w.Shared, "/"+rest
		if p.machine.w.SharedFails {
			return d, disk.Place{}, unix.EIO
		}
	} else {
		path = strings.TrimPrefix(path, p.root())
	}
	at, errno := d.Resolve(from, path, follow)
	return d, at, errno
}

// pathCall handles the system calls whose first arguments are a directory and a path.
func (p *process) pathCall(trap uintptr, a arguments) (int, syscall.Errno) {
	path := a.text(1)
	if content, ok := kernelFiles[path]; ok && trap == unix.SYS_OPENAT {
		d, n := disk.New(), &disk.Node{}
		_ = d.WriteAt(n, []byte(content), 0)
		return p.files.add(&file{disk: d, node: n}), 0
	}
	follow := trap == unix.SYS_OPENAT && a.n[2]&unix.O_NOFOLLOW == 0 || trap == unix.SYS_NEWFSTATAT && a.n[3]&unix.AT_SYMLINK_NOFOLLOW == 0
	d, at, errno := p.resolve(a.n[0], path, follow)
	switch {
	case errno != 0:
		return 0, errno
	case trap == unix.SYS_OPENAT:
		return p.open(d, at, a.n[2])
	case trap == unix.SYS_MKDIRAT:
		_, errno = d.Create(at, true, "")
		return 0, errno
	case at.Node == nil:
		return 0, unix.ENOENT
	case trap == unix.SYS_UNLINKAT:
		return 0, d.Remove(at, a.n[2]&unix.AT_REMOVEDIR != 0)
	case trap == unix.SYS_NEWFSTATAT:
		*(*unix.Stat_t)(a.p[2]) = p.stat(d, at.Node)
		return 0, 0
	case at.Node.Target == "":
		return 0, unix.EINVAL
	}
	return copy(a.buffer(2), at.Node.Target), 0
}

func (p *process) open(d *disk.Disk, at disk.Place, flags uintptr) (int, syscall.Errno) {
	n, errno := at.Node, syscall.Errno(0)
	switch {
	case n == nil && flags&unix.O_CREAT == 0:
		errno = unix.ENOENT
	case n == nil || flags&unix.O_EXCL != 0:
		n, errno = d.Create(at, false, "")
	case flags&unix.O_DIRECTORY != 0 && !n.IsDir():
		errno = unix.ENOTDIR
	case n.Target != "":
		errno = unix.ELOOP
	case n.IsDir() && flags&unix.O_ACCMODE != unix.O_RDONLY:
		errno = unix.EISDIR
	case flags&unix.O_TRUNC != 0:
		errno = d.Resize(n, 0)
	}
	if errno != 0 {
		return 0, errno
	}
	return p.files.add(&file{disk: d, node: n, appends: flags&unix.O_APPEND != 0}), 0
}

func (t *descriptors) add(f *file) int {
	if t.open == nil {
		t.open = map[uintptr]*file{}
	}
	t.opened++
	t.open[firstDescriptor+t.opened] = f
	return int(firstDescriptor + t.opened)
}

func (p *process) renameOrLink(trap uintptr, a arguments) syscall.Errno {
	d, from, errno := p.resolve(a.n[0], a.text(1), false)
	if errno != 0 {
		return errno
	}
	other, to, errno := p.resolve(a.n[2], a.text(3), false)
	switch {
	case errno != 0:
		return errno
	case from.Node == nil:
		return unix.ENOENT
	case d != other:
		return unix.EXDEV
	case trap == unix.SYS_LINKAT:
		return d.Link(to, from.Node)
	}
	errno = d.Rename(from, to)
	p.reach(Rename)
	return errno
}

func (p *process) symlink(target string, dirfd uintptr, path string) syscall.Errno {
	d, at, errno := p.resolve(dirfd, path, false)
	if errno == 0 {
		_, errno = d.Create(at, false, target)
	}
	return errno
}

// fileCall handles the system calls whose first argument is a file descriptor.
func (p *process) fileCall(trap uintptr, a arguments) (int, syscall.Errno) {
	f := p.files.open[a.n[0]]
	if f == nil {
		if trap == unix.SYS_WRITE && a.n[0] <= 2 {
			p.machine.w.Note("%s", strings.TrimSpace(string(a.buffer(1))))
			return int(a.n[2]), 0
		}
		return 0, unix.EBADF
	}
	switch trap {
	case unix.SYS_CLOSE:
		delete(p.files.open, a.n[0])
	case unix.SYS_READ:
		if f.node.IsDir() {
			return 0, unix.EISDIR
		}
		n := f.node.ReadAt(a.buffer(1), f.offset)
		f.offset += int64(n)
		return n, 0
	case unix.SYS_PREAD64:
		return f.node.ReadAt(a.buffer(1), int64(a.n[3])), 0
	case unix.SYS_WRITE:
		if f.appends {
			f.offset = f.node.Size
		}
		if errno := f.disk.WriteAt(f.node, a.buffer(1), f.offset); errno != 0 {
			return 0, errno
		}
		f.offset += int64(a.n[2])
		return int(a.n[2]), 0
	case unix.SYS_PWRITE64:
		return int(a.n[2]), f.disk.WriteAt(f.node, a.buffer(1), int64(a.n[3]))
	case unix.SYS_LSEEK:
		f.offset = int64(a.n[1]) + [...]int64{io.SeekStart: 0, io.SeekCurrent: f.offset, io.SeekEnd: f.node.Size}[a.n[2]]
		return int(f.offset), 0
	case unix.SYS_GETDENTS64:
		return f.list(a.buffer(1)), 0
	case unix.SYS_FSTAT:
		*(*unix.Stat_t)(a.p[1]) = p.stat(f.disk, f.node)
	case unix.SYS_FSTATFS:
		*(*unix.Statfs_t)(a.p[1]) = statfs(f.disk)
	case unix.SYS_FTRUNCATE:
		return 0, f.disk.Resize(f.node, int64(a.n[1]))
	case unix.SYS_FALLOCATE:
		if end := int64(a.n[2] + a.n[3]); a.n[1] == 0 && end > f.node.Size {
			return 0, f.disk.Resize(f.node, end)
		}
	case unix.SYS_FSYNC, unix.SYS_FDATASYNC:
		p.sync(f.disk.BeginSync(f.node))
	case unix.SYS_SYNCFS:
		p.sync(f.disk.SyncAll)
	}
	return 0, 0
}

// sync simulates an fsync. It sleeps for a random virtual time, during which the process may be
// killed, and then calls complete to make the data durable.
func (p *process) sync(complete func()) {
	m := p.machine
	p.reach(Sync)
	time.Sleep(200*time.Microsecond + m.MinSyncTime + time.Duration(m.w.rng.ExpFloat64()*float64(m.w.syncTime+m.SyncDelay)))
	for m.diskHangs {
		p.hungSyncs++
		m.diskReleased.wait(never, nil)
		p.hungSyncs--
	}
	p.gate()
	complete()
	p.reach(Synced)
}

// list fills b with linux_dirent64 records.
func (f *file) list(b []byte) (n int) {
	const header = 19
	if f.offset == 0 {
		f.offset, f.unlisted = 1, f.node.Names()
	}
	for ; len(f.unlisted) > 0; f.unlisted = f.unlisted[1:] {
		name := f.unlisted[0]
		child, size := f.node.Child(name), (header+len(name)+8)&^7
		if child == nil {
			continue
		}
		if n+size > len(b) {
			break
		}
		record := b[n : n+size]
		clear(record)
		binary.NativeEndian.PutUint64(record, child.Inode)
		binary.NativeEndian.PutUint16(record[16:], uint16(size))
		record[18] = byte(mode(child) >> 12)
		copy(record[header:], name)
		n += size
	}
	return n
}

func mode(n *disk.Node) uint32 {
	switch {
	case n.IsDir():
		return unix.S_IFDIR | 0o700
	case n.Target != "":
		return unix.S_IFLNK | 0o777
	}
	return unix.S_IFREG | 0o600
}

func (p *process) stat(d *disk.Disk, n *disk.Node) unix.Stat_t {
	st := unix.Stat_t{Dev: 1, Ino: n.Inode, Mode: mode(n), Size: n.Size, Blksize: disk.PageSize, Blocks: n.Allocated() / 512}
	setCount(&st.Nlink, n.Links)
	st.Mtim.Sec, st.Mtim.Nsec = n.Modified.Unix(), int64(n.Modified.Nanosecond())
	if d == p.machine.w.Shared {
		st.Dev = 2
	}
	return st
}

// setCount assigns count to a field of a system call struct. The field is a uint32 or a uint64,
// depending on the CPU architecture.
func setCount[T uint32 | uint64](field *T, count int) { *field = T(count) }

func statfs(d *disk.Disk) unix.Statfs_t {
	free := uint64(d.Free() / disk.PageSize)
	return unix.Statfs_t{Bsize: disk.PageSize, Frsize: disk.PageSize, Blocks: uint64(d.Capacity() / disk.PageSize), Bfree: free, Bavail: free}
}
