package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/kvd-io/kvd/tests/internal/whole/overlay"
)

// workDir holds the overlay, the binaries and the logs of failed seeds.
const workDir = ".tools/simulation"

// withoutProcessMetrics is a patch that removes the metrics of the Go runtime and the process from
// /metrics, because they differ between runs of one seed.
const withoutProcessMetrics = `--- a/api/metrics.go
+++ b/api/metrics.go
@@
-		all = append(all, collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
+		_ = collectors.NewGoCollector
`

// toolchain is the Go installation that builds the simulator.
type toolchain struct{ GOROOT, GOVERSION, GOMODCACHE, GOOS string }

func findToolchain() (toolchain, error) {
	var t toolchain
	out, err := exec.Command("go", "env", "-json", "GOROOT", "GOVERSION", "GOMODCACHE", "GOOS").Output()
	if err == nil {
		err = json.Unmarshal(out, &t)
	}
	switch {
	case err != nil:
		return t, fmt.Errorf("go env: %w", err)
	case t.GOOS != "linux":
		return t, fmt.Errorf("the simulator runs on Linux only, not on %s", t.GOOS)
	case strings.HasPrefix(t.GOROOT, t.GOMODCACHE+"/"):
		// Copy a downloaded toolchain out of the module cache, because Go does not allow an overlay
		// to replace files there.
		t.GOROOT, err = copyOnce(t.GOROOT, filepath.Join(workDir, t.GOVERSION))
	}
	return t, err
}

func copyOnce(from, to string) (string, error) {
	if _, err := os.Stat(to); err != nil {
		partial := to + ".partial"
		if err := os.RemoveAll(partial); err != nil {
			return "", err
		}
		if err := os.CopyFS(partial, os.DirFS(from)); err != nil {
			return "", fmt.Errorf("copying the Go toolchain: %w", err)
		}
		if err := os.Rename(partial, to); err != nil {
			return "", err
		}
	}
	return filepath.Abs(to)
}

// build builds the test binary with the files of an overlay, and returns its path. The binary does
// not depend on where the repository is, so a seed that failed in CI replays in any clone.
func (s simulator) build(name string, o *overlay.Overlay) (string, error) {
	if err := overrideLimits(s.source, o); err != nil {
		return "", err
	}
	if _, err := o.Patch(s.source, withoutProcessMetrics); err != nil {
		return "", fmt.Errorf("%w; update tests/simulation/run/build.go", err)
	}
	args := []string{"test", "-c", "-tags", "simulation,invariants", "-vet=off", "-trimpath", "-buildvcs=false",
		"-gcflags=all=-dwarf=false", "-ldflags=-w -checklinkname=0"}
	if s.coverage != nil {
		name, args = name+"-coverage", append(args, "-covermode=set", "-coverpkg=./"+strings.Join(measured, "/...,./")+"/...")
		if err := o.Apply(); err != nil {
			return "", err
		}
	}
	t, err := findToolchain()
	if err != nil {
		return "", err
	}
	if err := o.Simulate(t.GOROOT, t.GOVERSION); err != nil {
		return "", err
	}
	index, err := o.Write(filepath.Join(workDir, name+"-overlay"))
	if err != nil {
		return "", err
	}
	binary, err := filepath.Abs(filepath.Join(workDir, name+".test"))
	if err != nil {
		return "", err
	}
	fmt.Fprintln(os.Stderr, "Building the simulator. The first build takes a few minutes.")
	cmd := exec.Command(filepath.Join(t.GOROOT, "bin", "go"), append(args, "-o", binary, "-overlay", index, "./tests/simulation")...)
	cmd.Dir = s.source
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOTOOLCHAIN=local", "GOROOT="+t.GOROOT)
	cmd.Stdout, cmd.Stderr = os.Stderr, os.Stderr
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("building the simulator: %w", err)
	}
	return binary, nil
}
