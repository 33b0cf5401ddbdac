package whole

import (
	"cmp"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

const arg0, arg1, arg2, arg3 = 1, 2, 4, 8

// pointerArguments maps each simulated system call to a bit mask of the arguments that are
// pointers.
var pointerArguments = map[uintptr]uint8{
	unix.SYS_OPENAT: arg1, unix.SYS_MKDIRAT: arg1, unix.SYS_UNLINKAT: arg1, unix.SYS_NEWFSTATAT: arg1 | arg2,
	unix.SYS_RENAMEAT: arg1 | arg3, unix.SYS_LINKAT: arg1 | arg3, unix.SYS_SYMLINKAT: arg0 | arg2, unix.SYS_READLINKAT: arg1 | arg2,
	unix.SYS_READ: arg1, unix.SYS_PREAD64: arg1, unix.SYS_WRITE: arg1, unix.SYS_PWRITE64: arg1, unix.SYS_GETDENTS64: arg1,
	unix.SYS_FSTAT: arg1, unix.SYS_STATFS: arg0 | arg1, unix.SYS_FSTATFS: arg1,
	unix.SYS_PRLIMIT64: arg3, unix.SYS_TRUNCATE: arg0,
}

// arguments holds the arguments of a system call. Its pointers may point into the caller's stack,
// so do not store them, or slices made from them, beyond the call.
type arguments struct {
	n [6]uintptr
	p [4]unsafe.Pointer
}

func (a arguments) text(i int) string   { return unix.BytePtrToString((*byte)(a.p[i])) }
func (a arguments) buffer(i int) []byte { return unsafe.Slice((*byte)(a.p[i]), a.n[i+1]) }

// syscall handles every system call of a simulated process, in place of the real kernel.
func (w *World) syscall(trap uintptr, numbers [6]uintptr, pointers [4]unsafe.Pointer) (uintptr, syscall.Errno) {
	p, a := w.current(), arguments{numbers, pointers}
	p.gate()
	n, errno := p.syscall(trap, a)
	if errno != 0 {
		return ^uintptr(0), errno
	}
	return uintptr(n), 0
}

func (p *process) syscall(trap uintptr, a arguments) (int, syscall.Errno) {
	switch trap {
	case unix.SYS_PRLIMIT64:
		if limit := (*unix.Rlimit)(a.p[3]); limit != nil {
			*limit = unix.Rlimit{Cur: 1 << 16, Max: 1 << 16}
		}
		return 0, 0

	// These system calls succeed without doing anything. A machine runs only one member, so file
	// locks are always free.
	case unix.SYS_GETRUSAGE, unix.SYS_SCHED_YIELD, unix.SYS_SYNC_FILE_RANGE, unix.SYS_FADVISE64, unix.SYS_READAHEAD,
		unix.SYS_FLOCK, unix.SYS_FCHMOD, unix.SYS_FCHMODAT, unix.SYS_UTIMENSAT:
		return 0, 0
	case unix.SYS_FCNTL:
		if a.n[1] == unix.F_GETFL {
			return 0, unix.EINVAL // keeps package os from adding the file to the real poller
		}
		return 0, 0
	case unix.SYS_COPY_FILE_RANGE, unix.SYS_UNAME: // callers have a fallback
		return 0, unix.ENOSYS

	case unix.SYS_OPENAT, unix.SYS_MKDIRAT, unix.SYS_UNLINKAT, unix.SYS_NEWFSTATAT, unix.SYS_READLINKAT:
		return p.pathCall(trap, a)
	case unix.SYS_RENAMEAT, unix.SYS_LINKAT:
		return 0, p.renameOrLink(trap, a)
	case unix.SYS_SYMLINKAT:
		return 0, p.symlink(a.text(0), a.n[1], a.text(2))
	case unix.SYS_TRUNCATE:
		d, at, errno := p.resolve(0, a.text(0), true)
		if errno != 0 || at.Node == nil {
			return 0, cmp.Or(errno, unix.ENOENT)
		}
		return 0, d.Resize(at.Node, int64(a.n[1]))
	case unix.SYS_STATFS:
		d, _, errno := p.resolve(0, a.text(0), true)
		if errno == 0 {
			*(*unix.Statfs_t)(a.p[1]) = statfs(d)
		}
		return 0, errno

	case unix.SYS_CLOSE, unix.SYS_READ, unix.SYS_PREAD64, unix.SYS_WRITE, unix.SYS_PWRITE64, unix.SYS_LSEEK, unix.SYS_GETDENTS64,
		unix.SYS_FSTAT, unix.SYS_FSTATFS, unix.SYS_FTRUNCATE, unix.SYS_FALLOCATE, unix.SYS_FSYNC, unix.SYS_FDATASYNC, unix.SYS_SYNCFS:
		return p.fileCall(trap, a)
	}
	p.machine.w.Note("system call %d is not simulated; add it to tests/internal/whole/syscalls.go", trap)
	return 0, unix.ENOSYS
}
