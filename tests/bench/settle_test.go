package main

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestDiskUsageCountsEachBlockOnce(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "file")
	content := make([]byte, 1<<20)
	rand.Read(content)
	if err := os.WriteFile(file, content, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Link(file, filepath.Join(dir, "again")); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "hole"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(filepath.Join(dir, "hole"), 1<<30); err != nil {
		t.Fatal(err)
	}
	n, err := allocated(dir)
	if err != nil {
		t.Fatal(err)
	}
	if n < 1<<20 || n > 3<<19 {
		t.Errorf("%d bytes for one file of %d", n, len(content))
	}
	if _, err := allocated(filepath.Join(dir, "missing")); err == nil {
		t.Error("a directory that is not there has a size")
	}
}

func TestClusterCountsAsIdleOnlyIfCPUIsLowAndDiskUsageIsStable(t *testing.T) {
	before := usage{cpu: time.Minute, disk: 1 << 30}
	for _, c := range []struct {
		what string
		cpu  time.Duration
		disk int64
		want bool
	}{
		{"heartbeats", 100 * time.Millisecond, 4096, true},
		{"busy", 700 * time.Millisecond, 0, false},
		{"growing", 0, 2 << 20, false},
		{"shrinking", 0, -2 << 20, false},
	} {
		after := usage{cpu: before.cpu + c.cpu, disk: before.disk + c.disk}
		if got := calm(before, after, 3, 2*time.Second); got != c.want {
			t.Errorf("%s: %v", c.what, got)
		}
	}
}

func TestProcessCPUTimeIncreasesDuringComputation(t *testing.T) {
	before, err := cpuClock(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	now := before
	for deadline := time.Now().Add(10 * time.Second); now-before < 20*time.Millisecond; {
		if time.Now().After(deadline) {
			t.Fatalf("%v of CPU time in ten seconds of work", now-before)
		}
		if now, err = cpuClock(os.Getpid()); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := cpuClock(1 << 28); err == nil {
		t.Error("a process that does not exist has CPU time")
	}
}
