package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// groupTree describes the cgroup hierarchy that has a given controller on this machine.
type groupTree struct {
	own     string // directory of the group that this program was started in
	unified bool   // version 2
	// These are the names of the cgroup files that hold the memory limit, the swap limit and the
	// count of OOM kills.
	limit, swap, events string
}

// findGroupTree finds the cgroup hierarchy that has a given controller. It prefers cgroup v2,
// and falls back to v1, which may have the controller on machines that mount both. An empty
// controller finds cgroup v2, whichever controllers it has.
func findGroupTree(root, controller string) (groupTree, error) {
	groups, err := os.ReadFile(filepath.Join(root, "proc/self/cgroup"))
	if err != nil {
		return groupTree{}, fmt.Errorf("looking for control groups: %w", err)
	}
	mounts, err := os.ReadFile(filepath.Join(root, "proc/self/mountinfo"))
	if err != nil {
		return groupTree{}, fmt.Errorf("looking for control groups: %w", err)
	}
	// The lines look like "0::/user.slice" for cgroup v2 and "4:memory:/user.slice" for v1.
	own := map[bool]string{}
	for line := range strings.Lines(string(groups)) {
		f := strings.SplitN(strings.TrimSuffix(line, "\n"), ":", 3)
		if len(f) == 3 && (f[1] == "" || slices.Contains(strings.Split(f[1], ","), controller)) {
			own[f[1] == ""] = f[2]
		}
	}
	var legacy *groupTree
	for line := range strings.Lines(string(mounts)) {
		// A line of mountinfo looks like this:
		// 36 35 98:0 /root /mount/point rw,noatime master:1 - type source rw,memory
		before, after, _ := strings.Cut(line, " - ")
		left, right := strings.Fields(before), strings.Fields(after)
		if len(left) < 5 || len(right) < 3 {
			continue
		}
		unified := right[0] == "cgroup2"
		if !unified && (right[0] != "cgroup" || !slices.Contains(strings.Split(right[2], ","), controller)) {
			continue
		}
		group, ok := own[unified]
		if !ok {
			continue
		}
		// A container may see its own cgroup as the root of the hierarchy.
		below, err := filepath.Rel(left[3], group)
		if err != nil || below == ".." || strings.HasPrefix(below, "../") {
			below = "."
		}
		dir := filepath.Join(root, left[4], below)
		if !unified {
			legacy = &groupTree{dir, false, "memory.limit_in_bytes", "memory.memsw.limit_in_bytes", "memory.oom_control"}
		} else if controller == "" || hasController(controller, dir, "cgroup.controllers") {
			return groupTree{dir, true, "memory.max", "memory.swap.max", "memory.events"}, nil
		}
	}
	if legacy == nil {
		return groupTree{}, fmt.Errorf("no control groups here that limit %s", controller)
	}
	return *legacy, nil
}

func hasController(controller, group, file string) bool {
	b, err := os.ReadFile(filepath.Join(group, file))
	return err == nil && slices.Contains(strings.Fields(string(b)), controller)
}

// removeLeftovers removes the cgroups of earlier benchmark runs that were killed. The members of
// those runs died with the benchmark process.
func (t groupTree) removeLeftovers() {
	old, err := filepath.Glob(filepath.Join(t.own, groupPrefix+"*"))
	if err != nil {
		return
	}
	for _, dir := range old {
		pid, err := strconv.Atoi(strings.TrimPrefix(filepath.Base(dir), groupPrefix))
		if err != nil || !errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) {
			continue
		}
		members, err := filepath.Glob(filepath.Join(dir, "*"))
		if err != nil {
			continue
		}
		// Ignore errors. rmdir fails for a cgroup's control files and for cgroups that still have
		// processes, and neither of them should be removed.
		for _, group := range append(members, dir) {
			_ = syscall.Rmdir(group)
		}
	}
}

// runGroup is the parent of the members' cgroups in one hierarchy.
type runGroup struct {
	controllers []string
	tree        groupTree
	dir         string
	// moved is set if [runGroup.delegate] had to move processes out of the cgroup in which the
	// benchmark was started.
	moved bool
}

// newRunGroup creates the cgroup of this run, and enables the controller for its children.
func newRunGroup(controller string) (*runGroup, error) {
	tree, err := findGroupTree("/", controller)
	if err != nil {
		return nil, err
	}
	return tree.newRunGroup(controller)
}

func (t groupTree) newRunGroup(controllers ...string) (*runGroup, error) {
	t.removeLeftovers()
	l := &runGroup{controllers: controllers, tree: t, dir: filepath.Join(t.own, groupPrefix+strconv.Itoa(os.Getpid()))}
	if err := os.Mkdir(l.dir, 0o755); err != nil {
		return nil, fmt.Errorf("making a control group, which takes root or a group that was delegated: %w", err)
	}
	for _, controller := range controllers {
		if err := l.delegate(controller); err != nil {
			return nil, errors.Join(err, l.close())
		}
	}
	return l, nil
}

// close removes the cgroup and its children. The members must have exited.
func (l *runGroup) close() (all error) {
	if l.moved {
		all = errors.Join(all, l.moveBack())
	}
	groups, err := filepath.Glob(filepath.Join(l.dir, "*"))
	all = errors.Join(all, err)
	for _, group := range groups {
		if st, err := os.Stat(group); err == nil && st.IsDir() {
			all = errors.Join(all, removeGroup(group))
		}
	}
	return errors.Join(all, removeGroup(l.dir))
}

// besides is the name of the cgroup into which [runGroup.delegate] moves the processes of the
// benchmark's original cgroup.
const besides = "besides"

// delegate enables the controller for the members' cgroups. In cgroup v2, a cgroup can
// enable a controller for its children only while it contains no processes. If necessary, delegate
// therefore first moves the processes out of the benchmark's own cgroup. It does that only if
// systemd has delegated that cgroup to the benchmark.
func (l *runGroup) delegate(controller string) error {
	if !l.tree.unified {
		return nil
	}
	if !hasController(controller, l.tree.own, "cgroup.subtree_control") {
		err := setGroup(l.tree.own, "cgroup.subtree_control", "+"+controller)
		if errors.Is(err, syscall.EBUSY) {
			if !delegated(l.tree.own) {
				return fmt.Errorf("control group %s has other processes: start the benchmark in one of its own, "+
					"with systemd-run --scope -p Delegate=yes", l.tree.own)
			}
			l.moved = true
			aside := filepath.Join(l.dir, besides)
			if err := os.Mkdir(aside, 0o755); err != nil {
				return fmt.Errorf("making a control group: %w", err)
			}
			if err := moveAll(l.tree.own, aside); err != nil {
				return err
			}
			err = setGroup(l.tree.own, "cgroup.subtree_control", "+"+controller)
		}
		if err != nil {
			return fmt.Errorf("having control groups limit %s: %w", controller, err)
		}
	}
	if err := setGroup(l.dir, "cgroup.subtree_control", "+"+controller); err != nil {
		return fmt.Errorf("having control groups limit %s: %w", controller, err)
	}
	return nil
}

// moveBack undoes [runGroup.delegate]. It disables the controllers, and moves the
// processes back into their original cgroup.
func (l *runGroup) moveBack() error {
	disable := "-" + strings.Join(l.controllers, " -")
	return errors.Join(
		setGroup(l.dir, "cgroup.subtree_control", disable),
		setGroup(l.tree.own, "cgroup.subtree_control", disable),
		moveAll(filepath.Join(l.dir, besides), l.tree.own),
	)
}

// delegated reports whether systemd has delegated the management of a cgroup to its processes.
func delegated(group string) bool {
	value := make([]byte, 8)
	for _, name := range []string{"user.delegate", "trusted.delegate"} {
		if n, err := unix.Getxattr(group, name, value); err == nil && string(value[:n]) == "1" {
			return true
		}
	}
	return false
}

// moveAll moves all processes from one cgroup to another. It makes several passes, to catch
// processes that are started during the move.
func moveAll(from, to string) error {
	for range 10 {
		b, err := os.ReadFile(filepath.Join(from, "cgroup.procs"))
		if err != nil {
			return fmt.Errorf("moving processes to another control group: %w", err)
		}
		pids := strings.Fields(string(b))
		if len(pids) == 0 {
			return nil
		}
		for _, pid := range pids {
			if err := setGroup(to, "cgroup.procs", pid); err != nil && !errors.Is(err, syscall.ESRCH) {
				return fmt.Errorf("moving process %s to another control group: %w", pid, err)
			}
		}
	}
	return fmt.Errorf("control group %s gets new processes all the time", from)
}
