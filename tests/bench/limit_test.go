package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestParseMemoryLimit(t *testing.T) {
	for text, want := range map[string]int64{"": 0, "512MiB": 512 << 20, "1GiB": 1 << 30, "100000000": 100_000_000} {
		if got, err := memorySize(text); err != nil || got != want {
			t.Errorf("%q: %d, %v; want %d", text, got, err, want)
		}
	}
	for _, text := range []string{"much", "0", "-1GiB", "1MiB", "16EiB"} {
		if got, err := memorySize(text); err == nil {
			t.Errorf("%q: %d, an error expected", text, got)
		}
	}
}

func TestParseOOMKillCount(t *testing.T) {
	for events, want := range map[string]int{
		"low 0\nhigh 0\nmax 91\noom 2\noom_kill 1\noom_group_kill 0\n": 1,
		"oom_kill_disable 0\nunder_oom 0\noom_kill 3\n":                3,
		"oom_kill_disable 1\nunder_oom 0\n":                            0,
	} {
		if got := kills(events); got != want {
			t.Errorf("%q: %d, want %d", events, got, want)
		}
	}
}

// machine creates a fake file tree with the kernel's control group files.
func machine(t *testing.T, files map[string]string) string {
	root := t.TempDir()
	for name, content := range files {
		path := filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return root
}

func TestFindControlGroupHierarchy(t *testing.T) {
	const (
		unified = "26 22 0:24 / /sys/fs/cgroup rw,nosuid - cgroup2 cgroup2 rw\n"
		legacy  = "35 31 0:32 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n33 31 0:30 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n"
		both    = legacy + "41 31 0:38 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n"
	)
	for name, c := range map[string]struct {
		files   map[string]string
		own     string
		unified bool
	}{
		"version 2": {map[string]string{
			"proc/self/mountinfo": unified, "proc/self/cgroup": "0::/user.slice/a:b.scope\n",
			"sys/fs/cgroup/user.slice/a:b.scope/cgroup.controllers": "cpu memory pids\n",
		}, "sys/fs/cgroup/user.slice/a:b.scope", true},
		"version 1": {map[string]string{
			"proc/self/mountinfo": legacy, "proc/self/cgroup": "4:memory:/jobs/one\n1:cpu:/\n",
		}, "sys/fs/cgroup/memory/jobs/one", false},
		"both, memory in version 1": {map[string]string{
			"proc/self/mountinfo": both, "proc/self/cgroup": "4:memory:/jobs\n0::/\n",
			"sys/fs/cgroup/unified/cgroup.controllers": "hugetlb\n",
		}, "sys/fs/cgroup/memory/jobs", false},
		"a container that sees its own group alone": {map[string]string{
			"proc/self/mountinfo": "35 31 0:32 /docker/1a /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n",
			"proc/self/cgroup":    "4:memory:/docker/1a\n",
		}, "sys/fs/cgroup/memory", false},
	} {
		root := machine(t, c.files)
		tree, err := findGroupTree(root, "memory")
		if err != nil || tree.own != filepath.Join(root, c.own) || tree.unified != c.unified {
			t.Errorf("%s: %+v, %v", name, tree, err)
		}
	}
	root := machine(t, map[string]string{"proc/self/mountinfo": unified, "proc/self/cgroup": "0::/\n", "sys/fs/cgroup/cgroup.controllers": "cpu\n"})
	if tree, err := findGroupTree(root, "memory"); err == nil || !strings.Contains(err.Error(), "limit memory") {
		t.Errorf("without memory: %+v, %v", tree, err)
	}
}
