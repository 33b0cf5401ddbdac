package pressure

import (
	"math"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	machine = "MemFree: 1 kB\nMemTotal:       1024 kB\n"
	// Sample contents of /proc/self/mountinfo. Current systemd mounts cgroup v2, older versions
	// mount several v1 hierarchies, and hybrid mode mounts both.
	unifiedMount = "24 23 0:22 / /proc rw - proc proc rw\n30 23 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n"
	legacyMounts = "33 32 0:28 / /sys/fs/cgroup/cpu,cpuacct rw shared:9 - cgroup cgroup rw,cpu,cpuacct\n" +
		"34 32 0:29 / /sys/fs/cgroup/memory rw shared:10 - cgroup cgroup rw,memory\n"
)

func TestUsableMemoryIsLowestOfMachineAndCgroupLimits(t *testing.T) {
	for name, row := range map[string]struct {
		files map[string]string
		want  int64
	}{
		"nothing":       {nil, 0},
		"nonsense":      {map[string]string{"proc/meminfo": "MemTotal: lots\n", "proc/self/mountinfo": " - \n1 2 3\n", "proc/self/cgroup": "::\n:"}, 0},
		"machine":       {map[string]string{"proc/meminfo": machine}, 1 << 20},
		"no /proc/self": {map[string]string{"proc/meminfo": machine, "sys/fs/cgroup/memory.max": "4096\n"}, 4096},
		"no limit": {map[string]string{
			"proc/meminfo": machine, "proc/self/cgroup": "0::/system.slice/kvd.service\n", "proc/self/mountinfo": unifiedMount,
			"sys/fs/cgroup/system.slice/kvd.service/memory.max": "max\n",
		}, 1 << 20},
		"service": {map[string]string{
			"proc/meminfo": machine, "proc/self/cgroup": "0::/system.slice/kvd.service\n", "proc/self/mountinfo": unifiedMount,
			"sys/fs/cgroup/system.slice/kvd.service/memory.max":   "8192\n",
			"sys/fs/cgroup/system.slice/other.service/memory.max": "1\n",
		}, 8192},
		"service that is slowed down": {map[string]string{
			"proc/meminfo": machine, "proc/self/cgroup": "0::/system.slice/kvd.service\n", "proc/self/mountinfo": unifiedMount,
			"sys/fs/cgroup/system.slice/kvd.service/memory.max":  "8192\n",
			"sys/fs/cgroup/system.slice/kvd.service/memory.high": "4096\n",
		}, 4096},
		"slice above": {map[string]string{
			"proc/meminfo": machine, "proc/self/cgroup": "0::/db.slice/db-kvd.slice/kvd.service\n", "proc/self/mountinfo": unifiedMount,
			"sys/fs/cgroup/db.slice/db-kvd.slice/kvd.service/memory.max": "max\n",
			"sys/fs/cgroup/db.slice/memory.max":                          "12288\n",
		}, 12288},
		"version 1": {map[string]string{
			"proc/meminfo": machine, "proc/self/cgroup": "5:cpu,cpuacct:/elsewhere\n4:memory:/system.slice/kvd.service\n1:name=systemd:/x\n",
			"proc/self/mountinfo":                                                 legacyMounts,
			"sys/fs/cgroup/memory/memory.limit_in_bytes":                          "9223372036854771712\n",
			"sys/fs/cgroup/memory/system.slice/kvd.service/memory.limit_in_bytes": "16384\n",
			"sys/fs/cgroup/memory/elsewhere/memory.limit_in_bytes":                "1\n",
		}, 16384},
		"both versions": {map[string]string{
			"proc/meminfo": machine, "proc/self/cgroup": "4:memory:/kvd\n0::/system.slice/kvd.service\n",
			"proc/self/mountinfo":                            legacyMounts + "41 31 0:38 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n",
			"sys/fs/cgroup/memory/kvd/memory.limit_in_bytes": "20480\n",
		}, 20480},
		"container that sees its own group alone": {map[string]string{
			"proc/meminfo": machine, "proc/self/cgroup": "4:memory:/docker/c0ffee/kvd\n",
			"proc/self/mountinfo":                            "34 32 0:29 /docker/c0ffee /sys/fs/cgroup/memory ro master:10 - cgroup cgroup rw,memory\n",
			"sys/fs/cgroup/memory/memory.limit_in_bytes":     "24576\n",
			"sys/fs/cgroup/memory/kvd/memory.limit_in_bytes": "28672\n",
		}, 24576},
		"version 1 with a limit on a hidden parent": {map[string]string{
			"proc/meminfo": machine, "proc/self/cgroup": "4:memory:/pod/c0ffee\n",
			"proc/self/mountinfo":                        "34 32 0:29 /pod/c0ffee /sys/fs/cgroup/memory ro master:10 - cgroup cgroup rw,memory\n",
			"sys/fs/cgroup/memory/memory.limit_in_bytes": "9223372036854771712\n",
			"sys/fs/cgroup/memory/memory.stat":           "cache 1\nhierarchical_memory_limit 40960\nhierarchical_memsw_limit 2\n",
		}, 40960},
		"container under another name": {map[string]string{
			"proc/meminfo": machine, "proc/self/cgroup": "0::/docker/c0ffee\n",
			"proc/self/mountinfo":      "30 23 0:26 /docker/c0 /sys/fs/cgroup ro - cgroup2 cgroup rw\n",
			"sys/fs/cgroup/memory.max": "32768\n",
		}, 32768},
		"mounted elsewhere": {map[string]string{
			"proc/meminfo": machine, "proc/self/cgroup": "0::/kvd\n",
			"proc/self/mountinfo":           "30 23 0:26 / /run/control\\040groups rw - cgroup2 none rw\n",
			"run/control groups/memory.max": "36864\n",
		}, 36864},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir() + "/"
			writeFiles(t, root, row.files)
			require.Equal(t, row.want, usableMemory(root))
		})
	}
	require.Positive(t, usableMemory("/"), "this machine has memory")
}

// writeFiles writes files below root, where /proc/self is a link as on Linux.
func writeFiles(t *testing.T, root string, files map[string]string) {
	if _, err := os.Lstat(root + "proc/self"); err != nil {
		require.NoError(t, os.MkdirAll(root+"proc/7", 0o755))
		require.NoError(t, os.Symlink("7", root+"proc/self"))
	}
	for path, content := range files {
		require.NoError(t, os.MkdirAll(filepath.Dir(root+path), 0o755))
		require.NoError(t, os.WriteFile(root+path, []byte(content), 0o600))
	}
}

func TestCPUQuotaIsLowestOfAllCgroups(t *testing.T) {
	const v1, v2 = "sys/fs/cgroup/cpu,cpuacct/", "sys/fs/cgroup/"
	for want, files := range map[float64]map[string]string{
		math.Inf(1): {v2 + "cpu.max": "100000 0\n"},
		1.5: {
			"proc/self/cgroup": "0::/pod/kvd\n", "proc/self/mountinfo": unifiedMount,
			v2 + "pod/kvd/cpu.max": "max 100000\n", v2 + "pod/cpu.max": "150000 100000\n",
		},
		0.5: {
			"proc/self/cgroup": "5:cpu,cpuacct:/kvd\n4:cpuset:/other\n", "proc/self/mountinfo": legacyMounts,
			v1 + "cpu.cfs_quota_us": "-1\n", v1 + "cpu.cfs_period_us": "100000\n",
			v1 + "kvd/cpu.cfs_quota_us": "25000\n", v1 + "kvd/cpu.cfs_period_us": "50000\n",
		},
	} {
		root := t.TempDir() + "/"
		writeFiles(t, root, files)
		require.Equal(t, want, groupCPUs(groupDirs(root, "cpu")))
	}
}
