package main

import (
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/dustin/go-humanize"
)

// report prints result lines as they arrive, and keeps them for the Markdown file.
type report struct {
	out   io.Writer
	title []string
	lines []line
	notes []string
	more  []string // cells that have a table of their own, in Markdown
	// missed holds a message for each performance threshold that kvd missed in a benchmark with its
	// own result table (see the field more).
	missed  []string
	figures figures
}

func newReport(out io.Writer, o *options) *report {
	r := &report{out: out, figures: figures{}, title: []string{
		fmt.Sprintf("%s, %d cores, %s, %s", cpuModel(), runtime.NumCPU(), runtime.Version(), time.Now().UTC().Format("2006-01-02 15:04 UTC")),
		fmt.Sprintf("%d keys, values of %d bytes, %v per run after %v of warm-up, medians over %d interleaved rounds",
			o.load.keys, o.load.valueBytes, o.load.duration, o.load.warmup, o.pairs),
	}}
	if o.load.versions > 1 {
		r.title = append(r.title, fmt.Sprintf("%d versions of each key; the values are objects like those of Kubernetes", o.load.versions))
	}
	if o.rtt > 0 {
		r.title = append(r.title, fmt.Sprintf("round trips of %v between members", o.rtt))
	}
	if o.syncDelay > 0 {
		r.title = append(r.title, fmt.Sprintf("%v added to each sync", o.syncDelay))
	}
	if o.secure {
		r.title = append(r.title, "mutual TLS and authentication")
	}
	if o.limit != nil {
		r.title = append(r.title, fmt.Sprintf("each member in a control group with %s of memory", humanize.IBytes(uint64(o.limit.bytes))))
	}
	return r
}

func cpuModel() string {
	b, err := os.ReadFile("/proc/cpuinfo")
	if err != nil {
		return runtime.GOARCH
	}
	for l := range strings.Lines(string(b)) {
		if k, v, ok := strings.Cut(l, ":"); ok && strings.TrimSpace(k) == "model name" {
			return strings.TrimSpace(v)
		}
	}
	return runtime.GOARCH
}

var columns = []string{"operation", "members", "clients", "conns", "system", "ops/s", "p50 ms",
	"p99 ms", "CPU us/op", "busiest %", "RSS MB", "x etcd", "CPU x etcd", "p50 x etcd",
	"RSS x etcd", "% of ceiling", "floor", "foreign %"}

func (l line) row() []string {
	ms := func(d time.Duration) string { return fmt.Sprintf("%.2f", float64(d)/float64(time.Millisecond)) }
	ratio := func(f float64) string {
		if f == 0 {
			return "-"
		}
		return fmt.Sprintf("%.2f", f)
	}
	ceiling := "-"
	if l.ceiling > 0 {
		ceiling = fmt.Sprintf("%.0f", 100*l.ceiling)
	}
	floor := ""
	if checked, kept := l.floor(); checked && kept {
		floor = "kept"
	} else if checked {
		floor = "MISSED"
	}
	if l.errors > 0 {
		floor = fmt.Sprintf("%d ERRORS", l.errors)
	}
	foreign := fmt.Sprintf("%.0f", 100*l.foreign)
	if l.foreign > disturbance {
		foreign += " disturbed"
	}
	return []string{
		l.cell.name(), fmt.Sprint(l.cell.members), fmt.Sprint(l.cell.clients), fmt.Sprint(l.cell.conns), l.system,
		fmt.Sprintf("%.0f", l.opsPerSecond), ms(l.p50), ms(l.p99), fmt.Sprintf("%.1f", float64(l.cpuPerOp)/1000),
		fmt.Sprintf("%.0f", 100*l.busiest), fmt.Sprintf("%.0f", float64(l.rss)/(1<<20)),
		ratio(l.toEtcd), ratio(l.cpuToEtcd), ratio(l.p50ToEtcd), ratio(l.rssToEtcd), ceiling, floor, foreign,
	}
}

// add records and prints the results of one benchmark case.
func (r *report) add(lines []line) {
	r.lines = append(r.lines, lines...)
	r.figures.addLines(lines)
	r.print(lines)
	for _, l := range lines {
		if l.err != nil {
			note := fmt.Sprintf("%s: %v: first of %d errors: %v", l.system, l.cell, l.errors, l.err)
			r.notes = append(r.notes, note)
			fmt.Fprintln(r.out, note)
		}
	}
}

func (r *report) print(lines []line) {
	w := tabwriter.NewWriter(r.out, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(w, strings.Join(columns, "\t")+"\t")
	for _, l := range lines {
		fmt.Fprintln(w, strings.Join(l.row(), "\t")+"\t")
	}
	w.Flush()
}

// finish prints the title and all result lines again, as one table.
func (r *report) finish() {
	fmt.Fprintln(r.out)
	for _, t := range r.title {
		fmt.Fprintln(r.out, t)
	}
	if len(r.lines) > 0 {
		r.print(r.lines)
	}
}

// markdown writes the report to a file.
func (r *report) markdown(path string) error {
	var b strings.Builder
	for _, t := range r.title {
		fmt.Fprintf(&b, "%s  \n", t)
	}
	if len(r.lines) > 0 {
		fmt.Fprintf(&b, "\n| %s |\n|%s\n", strings.Join(columns, " | "), strings.Repeat(" ---: |", len(columns)))
		for _, l := range r.lines {
			fmt.Fprintf(&b, "| %s |\n", strings.Join(l.row(), " | "))
		}
	}
	for _, m := range r.more {
		fmt.Fprintf(&b, "\n%s\n", m)
	}
	for _, n := range r.notes {
		fmt.Fprintf(&b, "\n* %s\n", n)
	}
	if err := os.WriteFile(path, []byte(b.String()), 0o644); err != nil {
		return fmt.Errorf("writing the report: %w", err)
	}
	return nil
}

// floorKept reports whether all results meet their performance thresholds and no request failed.
func (r *report) floorKept() bool { return len(r.failures()) == 0 }

// failures returns a message for each result that misses its performance threshold, or in which
// requests failed.
func (r *report) failures() []string {
	all := slices.Clone(r.missed)
	for _, l := range r.lines {
		if checked, kept := l.floor(); l.errors > 0 {
			all = append(all, fmt.Sprintf("%s had %d ERRORS in %v: %v", l.system, l.errors, l.cell, l.err))
		} else if checked && !kept {
			all = append(all, fmt.Sprintf("%s MISSED its floor in %v: throughput %.2f, p50 %.2f, memory %.2f x etcd",
				l.system, l.cell, l.toEtcd, l.p50ToEtcd, l.rssToEtcd))
		}
	}
	return all
}
