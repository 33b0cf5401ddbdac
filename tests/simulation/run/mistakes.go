package main

import (
	"cmp"
	"errors"
	"fmt"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/kvd-io/kvd/tests/internal/whole/overlay"
)

const mistakesDir = "tests/simulation/mistakes"

// switchSource is the source of a file that is added to each package that a known-bug patch
// changes. Each patch guards its bug with mistake("its-name"), so that one binary can contain all
// the bugs and enable one at a time.
const switchSource = `package %s

import "runtime"

func mistake(name string) bool { return runtime.SimMistake == name }
`

// These expressions match the header lines in the description at the top of a known-bug patch.
var (
	expectLine = regexp.MustCompile(`(?m)^Expect: (.+)$`)
	onlyLine   = regexp.MustCompile(`(?m)^Only: (.+)$`)
	missedLine = regexp.MustCompile(`(?m)^Missed: (.+)$`)
)

// mistake is a known bug that a patch reintroduces, to check that the simulator finds it.
type mistake struct {
	name string
	// expect matches the failure message that the bug must cause.
	expect *regexp.Regexp
	// only names the scenario that finds the bug. It is empty for the default mix of faults.
	only string
	// missed, if set, explains why the simulator cannot find the bug. Such a bug is tried only if
	// it is selected by name.
	missed string
	// broken explains why the patch does not apply.
	broken error
}

// loadMistakes applies all known-bug patches to the overlay of the source below root, and returns
// them. A patch that no longer applies has its broken field set.
func loadMistakes(root string, o *overlay.Overlay) ([]mistake, error) {
	paths, err := filepath.Glob(filepath.Join(root, mistakesDir, "*.patch"))
	var all []mistake
	for _, path := range paths {
		m := mistake{name: strings.TrimSuffix(filepath.Base(path), ".patch")}
		if err := m.apply(root, path, o); err != nil {
			m.broken = fmt.Errorf("%s/%s.patch no longer applies; update it: %w", mistakesDir, m.name, err)
		}
		all = append(all, m)
	}
	return all, err
}

func (m *mistake) apply(root, path string, o *overlay.Overlay) error {
	patch, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	line := expectLine.FindSubmatch(patch)
	if line == nil {
		return errors.New(`it has no line "Expect: REGEXP"`)
	}
	if m.expect, err = regexp.Compile(string(line[1])); err != nil {
		return err
	}
	if line := onlyLine.FindSubmatch(patch); line != nil {
		m.only = string(line[1])
	}
	if line := missedLine.FindSubmatch(patch); line != nil {
		m.missed = string(line[1])
	}
	if guard := fmt.Sprintf("mistake(%q)", m.name); !strings.Contains(string(patch), guard) {
		return fmt.Errorf("it does not guard its bug with %s", guard)
	}
	files, err := o.Patch(root, string(patch))
	if err != nil {
		return err
	}
	for _, file := range files {
		source, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.PackageClauseOnly)
		if err != nil {
			return err
		}
		o.Add(filepath.Join(filepath.Dir(file), "mistake_switch.go"), fmt.Sprintf(switchSource, source.Name.Name))
	}
	return nil
}

// buildWithMistakes builds the simulator with all known-bug patches, and returns the bugs that the
// -mistake flag selects.
func (s *simulator) buildWithMistakes() ([]mistake, error) {
	o := overlay.New()
	all, err := loadMistakes(s.source, o)
	if err != nil {
		return nil, err
	}
	selected := all
	if s.mistake != "" {
		selected = nil
		for name := range strings.SplitSeq(s.mistake, ",") {
			i := slices.IndexFunc(all, func(m mistake) bool { return m.name == name })
			if i < 0 {
				return nil, fmt.Errorf("there is no %s/%s.patch", mistakesDir, name)
			}
			if all[i].broken != nil {
				return nil, all[i].broken
			}
			selected = append(selected, all[i])
		}
	}
	s.binary, err = s.build("mistakes", o)
	return selected, err
}

// findMistakes enables each known bug in turn, and returns an error unless random seeds find every
// bug within the given CPU time.
func (s simulator) findMistakes(budget time.Duration) error {
	all, err := s.buildWithMistakes()
	if err != nil {
		return err
	}
	table, missed := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0), 0
	fmt.Fprintln(table, "\nMISTAKE\tRESULT\tSEEDS\tCPU TIME")
	for _, m := range all {
		if m.broken != nil {
			fmt.Println(m.broken)
			fmt.Fprintf(table, "%s\tPATCH DOES NOT APPLY\t\t\n", m.name)
			missed++
			continue
		}
		if m.missed != "" && s.mistake == "" {
			fmt.Printf("%s: skipped, because the simulator is known to miss it: %s\n", m.name, m.missed)
			fmt.Fprintf(table, "%s\tknown to be missed\t\t\n", m.name)
			continue
		}
		found, seeds, cpu, err := s.find(m, budget)
		if err != nil {
			return err
		}
		verdict := fmt.Sprint("found by seed ", found)
		if found == 0 {
			verdict, missed = "NOT FOUND", missed+1
		}
		fmt.Printf("%s: %s after %d seeds and %v of CPU time\n", m.name, verdict, seeds, cpu.Round(time.Second))
		fmt.Fprintf(table, "%s\t%s\t%d\t%v\n", m.name, verdict, seeds, cpu.Round(time.Second))
	}
	if err := table.Flush(); err != nil || missed == 0 {
		return err
	}
	return fmt.Errorf("%d of %d known bugs were not found", missed, len(all))
}

// find returns the first random seed that fails with the expected message when the known bug is
// enabled, and passes when it is disabled. It returns 0 if there is no such seed within the CPU
// time budget.
func (s simulator) find(m mistake, budget time.Duration) (found uint64, seeds int, cpu time.Duration, err error) {
	s.only = cmp.Or(s.only, m.only)
	control, next := s, freshSeeds()
	s.mistake, control.mistake = m.name, ""
	err = s.runMany(func() (uint64, bool) { return next(), found == 0 && cpu < budget }, func(o outcome) error {
		seeds, cpu = seeds+1, cpu+o.cpu
		if o.Failure == "" {
			return nil
		}
		without, err := control.run(o.seed)
		switch {
		case err != nil:
			return err
		case without.Failure != "":
			fmt.Printf("%s: a seed fails without the mistake too.\n", m.name)
			return control.report(without)
		case !m.expect.MatchString(o.Failure):
			fmt.Printf("%s: a seed fails, but not with %q.\n", m.name, m.expect)
			return s.report(o)
		}
		found = cmp.Or(found, o.seed)
		fmt.Printf("%s: %.200s\n", m.name, strings.ReplaceAll(o.Failure, "\n", " "))
		return nil
	})
	return found, seeds, cpu, err
}
