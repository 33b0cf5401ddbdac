package pressure

import (
	"fmt"
	"math"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/procfs"
)

// MemoryLimit returns the machine's memory in bytes, or the cgroup's limit if that is lower. It
// returns 0 if neither can be read.
func MemoryLimit() int64 { return usableMemory("/") }

func usableMemory(root string) int64 {
	total := min(machineMemory(root), groupMemory(root))
	if total == math.MaxInt64 {
		return 0
	}
	return total
}

// machineMemory returns the machine's total memory in bytes, or math.MaxInt64 if it is unknown.
func machineMemory(root string) int64 {
	info, err := readProc(root, procfs.FS.Meminfo)
	if err != nil || info.MemTotalBytes == nil {
		return math.MaxInt64
	}
	return int64(*info.MemTotalBytes)
}

// readProc calls read with the /proc below root.
func readProc[T any](root string, read func(procfs.FS) (T, error)) (none T, _ error) {
	proc, err := procfs.NewFS(root + "proc")
	if err != nil {
		return none, err
	}
	return read(proc)
}

// groupMemory returns the lowest memory limit of this process's cgroup and its ancestors. Several
// of them may have a limit, for example one from systemd and one from a container engine.
func groupMemory(root string) int64 {
	lowest := int64(math.MaxInt64)
	for _, dir := range groupDirs(root, "memory") {
		// The last file is that of cgroup v1. memory.high counts as a limit too: a cgroup above it
		// is not killed, but is throttled until it has released memory.
		for _, name := range []string{"memory.max", "memory.high", "memory.limit_in_bytes"} {
			lowest = min(lowest, parseLimit(firstLine(path.Join(dir, name))))
		}
		// cgroup v1 also reports the limits of the ancestors that a container cannot see.
		for _, line := range lines(path.Join(dir, "memory.stat")) {
			if limit, ok := strings.CutPrefix(line, "hierarchical_memory_limit "); ok {
				lowest = min(lowest, parseLimit(limit))
			}
		}
	}
	return lowest
}

// groupCPUs returns the lowest CPU quota of the cgroups in dirs, or infinity if they have none.
func groupCPUs(dirs []string) float64 {
	lowest := math.Inf(1)
	for _, dir := range dirs {
		text := firstLine(dir + "/cpu.max")
		if text == "" { // cgroup v1
			text = firstLine(dir+"/cpu.cfs_quota_us") + " " + firstLine(dir+"/cpu.cfs_period_us")
		}
		var quota, period int64 // "max" and -1 mean no quota
		if _, err := fmt.Sscan(text, &quota, &period); err == nil && quota > 0 && period > 0 {
			lowest = min(lowest, float64(quota)/float64(period))
		}
	}
	return lowest
}

// groupDirs returns the directories of the cgroups in which a controller can limit this process,
// with cgroup v2 and v1. The process's own cgroup comes before its ancestors.
func groupDirs(root, controller string) (dirs []string) {
	unified, legacy := ownGroups(root, controller)
	mounts, _ := readProc(root, procfs.FS.GetMounts)
	for _, m := range mounts {
		group := unified
		if _, controls := m.SuperOptions[controller]; m.FSType == "cgroup" && controls {
			group = legacy
		} else if m.FSType != "cgroup2" {
			continue
		}
		// Walk up to the mount point. Ancestors above it are not visible to this process.
		for dir := below(unescape(m.Root), group); ; dir = path.Dir(dir) {
			dirs = append(dirs, path.Join(root, unescape(m.MountPoint), dir))
			if dir == "/" {
				break
			}
		}
	}
	if len(dirs) == 0 { // procfs rejects the whole list if one mount has an option with a space
		return []string{root + "sys/fs/cgroup", root + "sys/fs/cgroup/" + controller}
	}
	return dirs
}

// ownGroups returns the process's cgroup v2 path and its path for a cgroup v1 controller.
func ownGroups(root, controller string) (unified, legacy string) {
	self, err := readProc(root, procfs.FS.Self)
	if err != nil {
		return "", ""
	}
	groups, _ := self.Cgroups()
	for _, g := range groups {
		if g.HierarchyID == 0 {
			unified = g.Path
		} else if slices.Contains(g.Controllers, controller) {
			legacy = g.Path
		}
	}
	return unified, legacy
}

// below returns the path of a cgroup (group) relative to the cgroup that is mounted, or "/" if it
// lies outside. The mounted cgroup is not always the root: a container may have only its own cgroup
// mounted, under the path that the cgroup has on the host.
func below(mounted, group string) string {
	rest, ok := strings.CutPrefix(path.Clean("/"+group), strings.TrimSuffix(path.Clean("/"+mounted), "/"))
	if !ok || (rest != "" && rest[0] != '/') {
		return "/"
	}
	return path.Clean("/" + rest)
}

// parseLimit parses a limit in bytes. It returns math.MaxInt64 for "max" or an empty text.
// cgroup v1 represents "unlimited" as a huge number, which needs no special handling.
func parseLimit(text string) int64 {
	limit, err := strconv.ParseInt(strings.TrimSpace(text), 10, 64)
	if err != nil || limit <= 0 {
		return math.MaxInt64
	}
	return limit
}

// unescape decodes the octal escapes in a mountinfo field, such as \040.
func unescape(field string) string {
	return strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`).Replace(field)
}

// lines returns the lines of a file, or nil if it cannot be read.
func lines(file string) []string {
	content, err := os.ReadFile(file)
	if err != nil {
		return nil
	}
	return strings.Split(string(content), "\n")
}

// firstLine returns the first line of a file, or "" if it cannot be read.
func firstLine(file string) string {
	if all := lines(file); len(all) > 0 {
		return all[0]
	}
	return ""
}
