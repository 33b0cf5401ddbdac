package main

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"
)

// These are the paths of the generated files, relative to the docs directory.
const (
	pageFile  = "performance.md"
	chartFile = "images/performance.svg"
)

// generated matches a generated section of docs/performance.md, including the HTML comments that
// mark its start and end.
var generated = regexp.MustCompile(`(?s)<!--figures:([a-z-]+)-->\n.*?<!--/figures-->`)

// render generates the tables in docs/performance.md and the chart from the saved results.
func render(docs string) error {
	all, err := loadResults(docs)
	if err != nil {
		return err
	}
	files, err := all.generate(docs)
	if err != nil {
		return err
	}
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(docs, name), []byte(text), 0o644); err != nil {
			return err
		}
	}
	fmt.Printf("generated %s and %s\nkvd is clearly worse than etcd in these figures; compare them with docs/evaluate.md:\n", pageFile, chartFile)
	for _, note := range all.losses() {
		fmt.Println(" ", note)
	}
	return nil
}

// generate returns the up-to-date contents of the performance page and the chart, by file name.
func (all *results) generate(docs string) (map[string]string, error) {
	if missing := all.missing(); len(missing) > 0 {
		return nil, fmt.Errorf("%s lacks the groups %s; run make figures", resultsFile, strings.Join(missing, ", "))
	}
	old, err := os.ReadFile(filepath.Join(docs, pageFile))
	if err != nil {
		return nil, err
	}
	chart, err := all.chart()
	page := generated.ReplaceAllStringFunc(string(old), func(part string) string {
		name := generated.FindStringSubmatch(part)[1]
		text, partErr := all.part(name)
		err = errors.Join(err, partErr)
		return fmt.Sprintf("<!--figures:%s-->\n\n%s\n<!--/figures-->", name, text)
	})
	return map[string]string{pageFile: page, chartFile: chart}, err
}

// part returns the Markdown for the named generated section of the performance page: a table, or
// the description of the setup.
func (all *results) part(name string) (string, error) {
	if s := all.Setup; name == "setup" {
		return fmt.Sprintf("kvd %.8s (%s) and etcd %s on %s: %s, %d cores, %d GiB of memory.\n",
			s.Commit, s.Go, s.Etcd, all.date(), s.CPU, s.Cores, s.MemoryGiB), nil
	}
	t, ok := pageTables[name]
	if !ok {
		return "", fmt.Errorf("%s has a marker for the unknown table %q", pageFile, name)
	}
	cpuHeading := ""
	if higherIsBetter(t.rows[0].figure) {
		cpuHeading = " CPU (µs) |"
	}
	header := fmt.Sprintf("| %s | etcd |%s kvd | Ratio |%[2]s", t.heading, cpuHeading)
	if t.bothShardCounts {
		header = fmt.Sprintf("| %s | etcd |%s 1 shard | Ratio |%[2]s 8 shards | Ratio |%[2]s", t.heading, cpuHeading)
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%s\n|---|%s\n", header, strings.Repeat("--:|", strings.Count(header, "|")-2))
	for _, r := range t.rows {
		names := []string{r.figure}
		if t.bothShardCounts {
			names = []string{"kvd/1: " + r.figure, "kvd/8: " + r.figure}
		}
		for i, name := range names {
			f, err := all.figure(r.group, name)
			if err != nil {
				return "", err
			}
			etcdCPU, kvdCPU := all.cpuCells(r.group, name)
			if i == 0 {
				fmt.Fprintf(&b, "| %s | %s |%s", r.label, formatValue(f.Etcd), etcdCPU)
			}
			fmt.Fprintf(&b, " %s | %s |%s", formatValue(f.Kvd), formatRatio(f), kvdCPU)
		}
		b.WriteString("\n")
	}
	return b.String(), nil
}

// cpuCells returns the table cells with the members' CPU time per operation, if the named figure is
// a throughput.
func (all *results) cpuCells(group, name string) (etcd, kvd string) {
	operation, isThroughput := strings.CutSuffix(name, "per second")
	if !isThroughput {
		return "", ""
	}
	f, saved := all.Groups[group].Figures[operation+"CPU, µs"]
	if !saved {
		return " not run |", " not run |"
	}
	return " " + formatValue(f.Etcd) + " |", " " + formatValue(f.Kvd) + " |"
}

func (all *results) figure(group, name string) (figure, error) {
	f, ok := all.Groups[group].Figures[name]
	if !ok || f.Etcd <= 0 {
		return f, fmt.Errorf("%s has no usable figure %q; run make figures ARGS='-groups %s'", resultsFile, name, group)
	}
	return f, nil
}

// date returns the day of the latest measurement.
func (all *results) date() (latest string) {
	for _, g := range all.Groups {
		latest = max(latest, g.Date)
	}
	return latest
}

// clearlyWorse is the factor by which kvd must be worse than etcd for the difference to count as
// more than noise.
const clearlyWorse = 1.2

// losses returns a message for each saved result in which kvd is clearly worse than etcd.
func (all *results) losses() (notes []string) {
	for _, group := range groupNames() {
		saved := all.Groups[group].Figures
		for _, name := range slices.Sorted(maps.Keys(saved)) {
			if f := saved[name]; f.Etcd > 0 && cost(name, f) >= clearlyWorse {
				notes = append(notes, fmt.Sprintf("%s: %s: %s (etcd: %s), %s", group, name, formatValue(f.Kvd), formatValue(f.Etcd), formatRatio(f)))
			}
		}
	}
	return notes
}

// cost returns the factor by which kvd is worse than etcd. It is below 1 if kvd is better.
func cost(name string, f figure) float64 {
	if higherIsBetter(name) {
		return 1 / f.ratio()
	}
	return f.ratio()
}

// formatValue shows three significant digits, or all digits of a larger number.
func formatValue(v float64) string {
	if v >= 100 || v <= 0 {
		return humanize.Comma(int64(math.Round(v)))
	}
	return fmt.Sprintf("%.*f", 2-int(math.Floor(math.Log10(v))), v)
}

func formatRatio(f figure) string { return fmt.Sprintf("%.2f×", f.ratio()) }
