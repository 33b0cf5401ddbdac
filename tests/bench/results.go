package main

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"
)

// resultsFile is the name of the file in the docs directory that holds the saved results.
const resultsFile = "figures.json"

// results holds the saved benchmark results of one build on one machine.
type results struct {
	Setup  setup                  `json:"setup"`
	Groups map[string]groupResult `json:"groups"`
}

// setup identifies the binaries and the machine. All saved results must come from the same setup.
type setup struct {
	Commit    string `json:"commit"`
	SHA256    string `json:"sha256"` // of kvd's binary
	Go        string `json:"go"`
	Etcd      string `json:"etcd"`
	CPU       string `json:"cpu"`
	Cores     int    `json:"cores"`
	MemoryGiB int    `json:"memoryGiB"`
	// Overrides lists the flags that changed what was measured. Results may be published only if it
	// is empty.
	Overrides string `json:"overrides,omitempty"`
}

type groupResult struct {
	Date     string   `json:"date"`
	Failures []string `json:"failures,omitempty"`
	Figures  figures  `json:"figures"`
}

// describeSetup is like readSetup, but requires a build of kvd that reports its commit.
func describeSetup(ctx context.Context, o *options) (setup, error) {
	s, err := readSetup(ctx, o)
	if err == nil && !regexp.MustCompile(`^[0-9a-f]{7,}$`).MatchString(s.Commit) {
		err = fmt.Errorf("%s does not report its commit; build it with make", o.kvd)
	}
	return s, err
}

// readSetup identifies the binaries and the machine.
func readSetup(ctx context.Context, o *options) (setup, error) {
	s := setup{CPU: cpuModel(), Cores: runtime.NumCPU(), Overrides: strings.Join(o.suite.overrides, " ")}
	for _, v := range []struct {
		into          *string
		binary, label string
	}{{&s.Commit, o.kvd, "Git SHA"}, {&s.Go, o.kvd, "Go Version"}, {&s.Etcd, o.etcd, "etcd Version"}} {
		if v.binary == "" {
			continue
		}
		out, err := exec.CommandContext(ctx, v.binary, "--version").Output()
		if err != nil {
			return s, fmt.Errorf("%s --version: %w", v.binary, err)
		}
		match := regexp.MustCompile(v.label + `: (\S+)`).FindSubmatch(out)
		if match == nil {
			return s, fmt.Errorf("%s --version does not report its %s", v.binary, v.label)
		}
		*v.into = string(match[1])
	}
	binary, err := os.ReadFile(o.kvd)
	if err != nil {
		return s, err
	}
	s.SHA256 = fmt.Sprintf("%x", sha256.Sum256(binary))
	var info syscall.Sysinfo_t
	if err := syscall.Sysinfo(&info); err != nil {
		return s, fmt.Errorf("reading the machine's memory size: %w", err)
	}
	s.MemoryGiB = int((uint64(info.Totalram)*uint64(info.Unit) + 1<<29) >> 30)
	return s, nil
}

func loadResults(docs string) (*results, error) {
	path := filepath.Join(docs, resultsFile)
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("reading the results of make figures: %w", err)
	}
	all := &results{Groups: map[string]groupResult{}}
	if err := json.Unmarshal(text, all); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return all, nil
}

// resume loads the saved results so that this run can add to them. It fails if they were measured
// with other binaries or on another machine than the given setup. It returns empty results if fresh
// is set or nothing was saved.
func resume(docs string, now setup, fresh bool) (*results, error) {
	if _, err := os.Stat(docs); err != nil {
		return nil, fmt.Errorf("-docs: %w", err)
	}
	all, err := loadResults(docs)
	switch {
	case fresh || errors.Is(err, fs.ErrNotExist):
		return &results{Setup: now, Groups: map[string]groupResult{}}, nil
	case err != nil:
		return nil, err
	case all.Setup != now:
		return nil, fmt.Errorf("%s has the results of another build or machine; add -fresh to discard them\n  saved: %+v\n  now:   %+v",
			resultsFile, all.Setup, now)
	}
	return all, nil
}

var indentedFigure = regexp.MustCompile(`\{\s+("etcd": [^,]+,)\s+("kvd": \S+)\s+\}`)

// save atomically replaces the results file, with one metric per line.
func (all *results) save(docs string) error {
	text, err := json.MarshalIndent(all, "", "  ")
	if err != nil {
		return err
	}
	return replaceResults(filepath.Join(docs, resultsFile), indentedFigure.ReplaceAll(text, []byte("{$1 $2}")))
}

func replaceResults(path string, text []byte) error {
	if err := os.WriteFile(path+".new", append(text, '\n'), 0o644); err != nil {
		return fmt.Errorf("saving the results: %w", err)
	}
	return os.Rename(path+".new", path)
}

// missing returns the names of the groups that have no results.
func (all *results) missing() []string {
	return slices.DeleteFunc(groupNames(), func(name string) bool { _, saved := all.Groups[name]; return saved })
}

// failures returns an error for each missed performance threshold and each benchmark with failed
// requests, including those saved by an earlier run.
func (all *results) failures() (err error) {
	for _, name := range groupNames() {
		for _, note := range all.Groups[name].Failures {
			err = errors.Join(err, fmt.Errorf("group %s: %s", name, note))
		}
	}
	return err
}
