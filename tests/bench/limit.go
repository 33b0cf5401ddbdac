package main

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/dustin/go-humanize"
)

// These environment variables make the benchmark's binary act as a launcher that starts a member
// inside a cgroup. groupEnv holds one line per hierarchy: a path prefix, to which the member's name
// is appended to get the cgroup's path. programEnv holds the path of the server binary.
const (
	groupEnv   = "KVD_BENCH_GROUP"
	programEnv = "KVD_BENCH_PROGRAM"
)

// groupPrefix, followed by the benchmark's process ID, is the name of the cgroup of one run.
const groupPrefix = "kvd-bench-"

// memoryLimit puts every member into its own cgroup with a memory limit. These cgroups are children
// of one cgroup for the run, which is a child of the cgroup in which the benchmark was started. The
// limits of that original cgroup therefore also apply to the members.
type memoryLimit struct {
	*runGroup
	bytes  int64
	killed []string // members that needed more
}

// memorySize parses the value of the -memory-limit flag. It returns 0, meaning no limit, for an
// empty string.
func memorySize(text string) (int64, error) {
	if text == "" {
		return 0, nil
	}
	n, err := humanize.ParseBytes(text)
	switch {
	case err != nil:
		return 0, errors.New("not a size like 512MiB")
	case n < leastMemory || n > math.MaxInt64:
		return 0, fmt.Errorf("no member runs in less than %s", humanize.IBytes(leastMemory))
	}
	return int64(n), nil
}

// leastMemory is the minimum memory, in bytes, that a member needs to start.
const leastMemory = 32 << 20

// newMemoryLimit creates the cgroup of this run, and checks that child cgroups with a memory limit
// can be created in it.
func newMemoryLimit(bytes int64) (*memoryLimit, error) {
	group, err := newRunGroup("memory")
	if err != nil {
		return nil, err
	}
	l := &memoryLimit{runGroup: group, bytes: bytes}
	err = l.add(filepath.Join(l.dir, "try"))
	if err == nil {
		err = l.remove(filepath.Join(l.dir, "try"), "")
	}
	if err != nil {
		return nil, errors.Join(err, l.close())
	}
	return l, nil
}

// add creates a member's cgroup, and sets its memory and swap limits.
func (l *memoryLimit) add(group string) error {
	if err := os.Mkdir(group, 0o755); err != nil {
		return fmt.Errorf("making a control group: %w", err)
	}
	value := strconv.FormatInt(l.bytes, 10)
	if err := setGroup(group, l.tree.limit, value); err != nil {
		return fmt.Errorf("limiting the memory of a control group: %w", err)
	}
	// The swap limit file does not exist on kernels without swap accounting.
	if _, err := os.Stat(filepath.Join(group, l.tree.swap)); err != nil {
		return nil
	}
	if l.tree.unified {
		value = "0" // here swap is counted by itself, in version 1 together with memory
	}
	if err := setGroup(group, l.tree.swap, value); err != nil {
		return fmt.Errorf("limiting the swap of a control group: %w", err)
	}
	return nil
}

// remove deletes the cgroup of a member that has exited, and records whether the member was
// OOM-killed. It does nothing if the cgroup is already gone.
func (l *memoryLimit) remove(group, member string) error {
	events, err := os.ReadFile(filepath.Join(group, l.tree.events))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("reading a control group: %w", err)
	}
	if kills(string(events)) > 0 {
		l.killed = append(l.killed, member)
	}
	return removeGroup(group)
}

// close removes the cgroup of this run. The returned error names any members that were OOM-killed.
func (l *memoryLimit) close() error {
	var all error
	for _, member := range l.killed {
		all = errors.Join(all, fmt.Errorf("%s was killed: it needed more than the %s of -memory-limit", member, humanize.IBytes(uint64(l.bytes))))
	}
	return errors.Join(all, l.runGroup.close())
}

// kills returns the number of OOM kills in the contents of a cgroup's memory events file.
func kills(events string) int {
	for line := range strings.Lines(events) {
		if f := strings.Fields(line); len(f) == 2 && f[0] == "oom_kill" {
			n, err := strconv.Atoi(f[1])
			if err == nil {
				return n
			}
		}
	}
	return 0
}

// enterGroup moves the current process into a member's cgroup, and then replaces the process with
// the server binary. All of the member's memory is therefore charged to that cgroup. It returns
// only on failure.
func enterGroup(args []string) error {
	i := slices.IndexFunc(args, func(arg string) bool { return strings.HasPrefix(arg, "--name=") })
	if i < 0 {
		return errors.New("a member without a name")
	}
	for prefix := range strings.SplitSeq(os.Getenv(groupEnv), "\n") {
		group := prefix + strings.TrimPrefix(args[i], "--name=")
		if err := setGroup(group, "cgroup.procs", "0"); err != nil {
			return fmt.Errorf("moving into a control group: %w", err)
		}
	}
	program := os.Getenv(programEnv)
	env := slices.DeleteFunc(os.Environ(), func(e string) bool {
		return strings.HasPrefix(e, groupEnv+"=") || strings.HasPrefix(e, programEnv+"=")
	})
	return fmt.Errorf("starting %s: %w", program, syscall.Exec(program, append([]string{program}, args...), env))
}

// setGroup writes a value to one of a cgroup's control files.
func setGroup(group, file, value string) error {
	return os.WriteFile(filepath.Join(group, file), []byte(value), 0o644)
}

// removeGroup removes a cgroup that has no children. It retries for up to 5 seconds, because the
// kernel may take a moment to notice that the last process has exited.
func removeGroup(dir string) error {
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for deadline := time.Now().Add(5 * time.Second); ; <-tick.C {
		err := syscall.Rmdir(dir)
		switch {
		case err == nil || errors.Is(err, fs.ErrNotExist):
			return nil
		case !errors.Is(err, syscall.EBUSY) || time.Now().After(deadline):
			return fmt.Errorf("removing control group %s: %w", dir, err)
		}
	}
}
