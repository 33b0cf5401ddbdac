package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kvd-io/kvd/tests/cluster"
)

// scaleDiskBytes is the size of each tmpfs and each sparse disk image.
const scaleDiskBytes = 4 << 30

const noDiskLimit = "this machine cannot limit the write bandwidth of a disk: %w; leave " + diskWorkload + " out of -workloads"

// scaleHost emulates machines with cgroups and file systems.
type scaleHost struct {
	groups  []*runGroup // one per hierarchy
	cpu, io *runGroup   // elements of groups; the same one with cgroup v2
}

func newScaleHost(limitDisks bool) (*scaleHost, error) {
	if os.Geteuid() != 0 {
		return nil, errors.New("cannot emulate machines: cgroups and mounts need root; run the benchmark as root")
	}
	cpu, err := findGroupTree("/", "cpu")
	if err != nil {
		return nil, err
	}
	controllers := map[groupTree][]string{cpu: {"cpu"}}
	var io groupTree
	if limitDisks {
		if io, err = findGroupTree("/", "io"); err != nil {
			if io, err = findGroupTree("/", "blkio"); err != nil {
				return nil, fmt.Errorf(noDiskLimit, err)
			}
		}
		controllers[io] = append(controllers[io], "io")
	}
	// Even without controllers, cgroup v2 gives each member its own pressure stall information.
	// Otherwise, a member would take the stalls of all other members for its own.
	if unified, err := findGroupTree("/", ""); err == nil && controllers[unified] == nil {
		controllers[unified] = []string{}
	}
	h := &scaleHost{}
	for tree, names := range controllers {
		g, err := tree.newRunGroup(names...)
		if err != nil {
			return nil, errors.Join(err, h.close())
		}
		h.groups = append(h.groups, g)
		if tree == cpu {
			h.cpu = g
		}
		if tree == io {
			h.io = g
		}
	}
	return h, nil
}

func (h *scaleHost) close() (err error) {
	for _, g := range h.groups {
		err = errors.Join(err, g.close())
	}
	return err
}

// paths returns the path of the named cgroup in each hierarchy.
func (h *scaleHost) paths(name string) (all []string) {
	for _, g := range h.groups {
		all = append(all, filepath.Join(g.dir, name))
	}
	return all
}

// launchEnv returns the environment in which this binary starts a program on the machine whose name
// is prefix followed by the --name argument. See [enterGroup].
func (h *scaleHost) launchEnv(prefix, program string) []string {
	return []string{groupEnv + "=" + strings.Join(h.paths(prefix), "\n"), programEnv + "=" + program}
}

// scaleMachine is the cgroups and the file system of one member.
type scaleMachine struct {
	mount  string
	device string // as major:minor; empty for a tmpfs
	undo   []func() error
}

// newMachine creates cgroups with the given name, and mounts a file system below dir.
func (h *scaleHost) newMachine(name, dir string, method scaleMethod, limitDisk bool) (_ *scaleMachine, err error) {
	m := &scaleMachine{}
	defer func() {
		if err != nil {
			err = errors.Join(err, m.close())
		}
	}()
	for _, group := range h.paths(name) {
		if err := os.Mkdir(group, 0o755); err != nil {
			return nil, fmt.Errorf("making a control group: %w", err)
		}
		m.undo = append(m.undo, func() error { return removeGroup(group) })
	}
	if err := h.cpu.tree.setCPUQuota(filepath.Join(h.cpu.dir, name), method.Cores); err != nil {
		return nil, fmt.Errorf("setting a member's CPU quota: %w", err)
	}
	if !limitDisk {
		return m, m.mountTmpfs(dir)
	}
	if err := m.mountLoopDevice(dir); err != nil {
		return nil, err
	}
	return m, h.io.tree.setWriteLimit(filepath.Join(h.io.dir, name), m.device, int64(method.DiskMiB*(1<<20)))
}

func (m *scaleMachine) mountTmpfs(dir string) error {
	m.mount = filepath.Join(dir, "disk")
	if err := os.MkdirAll(m.mount, 0o700); err != nil {
		return err
	}
	if out, err := exec.Command("mount", "-t", "tmpfs", "-o", fmt.Sprint("size=", scaleDiskBytes), "none", m.mount).CombinedOutput(); err != nil {
		return fmt.Errorf("mounting a tmpfs: %w: %s", err, out)
	}
	m.undo = append(m.undo, func() error { return os.NewSyscallError("unmounting "+m.mount, unix.Unmount(m.mount, 0)) })
	return nil
}

func (m *scaleMachine) mountLoopDevice(dir string) error {
	disk, err := cluster.NewDiskOfSize(dir, scaleDiskBytes)
	if err != nil {
		return err
	}
	m.mount, m.undo = disk.Mount, append(m.undo, disk.Close)
	var st unix.Stat_t
	if err := unix.Stat(m.mount, &st); err != nil {
		return fmt.Errorf("finding the device of %s: %w", m.mount, err)
	}
	m.device = fmt.Sprintf("%d:%d", unix.Major(uint64(st.Dev)), unix.Minor(uint64(st.Dev)))
	return nil
}

func (t groupTree) setWriteLimit(group, device string, bytesPerSecond int64) error {
	if t.unified {
		return setGroup(group, "io.max", fmt.Sprintf("%s wbps=%d", device, bytesPerSecond))
	}
	return setGroup(group, "blkio.throttle.write_bps_device", fmt.Sprintf("%s %d", device, bytesPerSecond))
}

// writtenMiB returns how much the machine's device has written, including the writes of kernel
// threads, which cgroup v1 does not throttle.
func (m *scaleMachine) writtenMiB() (float64, error) {
	if m.device == "" {
		return 0, nil
	}
	const sectorsWritten, sectorsPerMiB = 6, 2048
	text, err := os.ReadFile("/sys/dev/block/" + m.device + "/stat")
	if err != nil {
		return 0, err
	}
	counters := strings.Fields(string(text))
	if len(counters) <= sectorsWritten {
		return 0, fmt.Errorf("device %s has unexpected counters: %q", m.device, text)
	}
	sectors, err := strconv.ParseFloat(counters[sectorsWritten], 64)
	return sectors / sectorsPerMiB, err
}

// close removes the machine. Its member must have exited.
func (m *scaleMachine) close() (err error) {
	for _, undo := range slices.Backward(m.undo) {
		err = errors.Join(err, undo())
	}
	return err
}

// checkDiskLimit verifies that the limit slows down synced writes, before any time is spent on
// measuring.
func (h *scaleHost) checkDiskLimit(dir string, method scaleMethod) (err error) {
	const name, want = "check", 2 * time.Second
	m, err := h.newMachine(name, filepath.Join(dir, name), method, true)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, m.close()) }()
	mib := int(method.DiskMiB * want.Seconds())
	cmd := exec.Command("sh", "-c", `echo 0 >"$0/cgroup.procs" && dd if=/dev/zero of="$1/zeros" bs=1M count=$2 conv=fsync`,
		filepath.Join(h.io.dir, name), m.mount, fmt.Sprint(mib))
	began := time.Now()
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("writing to a loop device: %w: %s", err, out)
	}
	if took := time.Since(began); took < want/2 {
		return fmt.Errorf("writing %d MiB took %v instead of %v", mib, took, want)
	}
	return nil
}
