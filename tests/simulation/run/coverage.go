package main

import (
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"text/tabwriter"
)

const (
	module = "github.com/kvd-io/kvd/"
	// profileName is the name of the coverage profile that each simulation writes, and of the
	// merged profile in workDir.
	profileName = "coverage.out"
)

// measured lists the packages whose coverage is measured, including their subpackages.
var measured = []string{"shard", "router", "mvcc", "watch", "lease", "multiraft"}

// coverage merges the coverage profiles of all simulation runs.
type coverage struct {
	mu sync.Mutex
	// runs counts the simulation runs that reached each code block. Its keys have the form
	// "FILE:POSITION STATEMENTS".
	runs map[string]int
}

// copySource copies the repository, and returns the root of the copy. Go's coverage tool ignores
// overlays, so the edits of kvd's source must be in real files.
func copySource() (string, error) {
	root, err := filepath.Abs(filepath.Join(workDir, "source"))
	if err != nil {
		return "", err
	}
	if err := os.RemoveAll(root); err != nil {
		return "", err
	}
	return root, filepath.WalkDir(".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && name != "." && (strings.Contains(entry.Name(), ".") || slices.Contains(notSource, entry.Name())):
			return filepath.SkipDir
		case entry.IsDir():
			return os.MkdirAll(filepath.Join(root, name), 0o755)
		case !entry.Type().IsRegular():
			return nil
		}
		content, err := os.ReadFile(name)
		if err != nil {
			return err
		}
		return os.WriteFile(filepath.Join(root, name), content, 0o644)
	})
}

// notSource lists large directories that copySource skips, because the build does not need them.
var notSource = []string{"bin", "node_modules", "testdata"}

// add merges the coverage profile that one simulation run has written into dir.
func (c *coverage) add(dir string) error {
	profile, err := os.ReadFile(filepath.Join(dir, profileName))
	c.mu.Lock()
	defer c.mu.Unlock()
	for line := range strings.Lines(string(profile)) {
		if block, reached := strings.CutSuffix(line, " 1\n"); reached {
			c.runs[block]++
		} else if block, missed := strings.CutSuffix(line, " 0\n"); missed {
			c.runs[block] += 0
		}
	}
	return err
}

// percent returns the percentage of reached statements in the packages that match.
func (c *coverage) percent(matches func(dir string) bool) float64 {
	var reached, all int
	for block, runs := range c.runs {
		position, count, _ := strings.Cut(strings.TrimPrefix(block, module), " ")
		if statements, _ := strconv.Atoi(count); matches(path.Dir(position)) {
			reached, all = reached+statements*min(runs, 1), all+statements
		}
	}
	return 100 * float64(reached) / float64(max(all, 1))
}

// report prints the coverage of each package and writes the total profile.
func (c *coverage) report() error {
	profile := []byte("mode: count\n")
	for _, block := range slices.Sorted(maps.Keys(c.runs)) {
		profile = fmt.Appendln(profile, block, c.runs[block])
	}
	file := filepath.Join(workDir, profileName)
	if err := os.WriteFile(file, profile, 0o644); err != nil {
		return err
	}
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "\nPACKAGE\tSTATEMENTS REACHED\tWITH SUBPACKAGES")
	for _, name := range measured {
		fmt.Fprintf(table, "%s\t%.1f%%\t%.1f%%\n", name, c.percent(func(dir string) bool { return dir == name }),
			c.percent(func(dir string) bool { return strings.HasPrefix(dir+"/", name+"/") }))
	}
	fmt.Fprintf(table, "\nTo see what was not reached: go -C %s/source tool cover -func ../%s\n", workDir, profileName)
	return table.Flush()
}
