package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// needsStrace reports whether err only means that strace, which -cloud needs, is not installed.
func needsStrace(err error) bool { return errors.Is(err, exec.ErrNotFound) }

func TestPerformanceGateRunsEveryBenchmarkWithAThreshold(t *testing.T) {
	selected, err := selectGroups(nil, true)
	if err != nil {
		t.Fatal(err)
	}
	measured := map[string]bool{}
	for _, g := range selected {
		for _, s := range g.steps {
			o, err := g.options(s.flags, nil)
			if needsStrace(err) {
				continue
			} else if err != nil {
				t.Fatal(err)
			}
			for _, op := range o.ops {
				for _, shards := range o.shards {
					for _, clients := range o.clients {
						measured[fmt.Sprint(op, " ", shards, " ", clients)] = true
					}
				}
			}
		}
	}
	want := []string{"txn-far2 8 1", "txn-far2 8 100", "txn-far8 8 1", "txn-far8 8 100", "keys-only 1 100", "save 1 100", "sizes 1 100",
		"sizes 8 100", "memory 8 100", "memory 64 100", "kubernetes 1 100", "etcd-tool 1 100"}
	for _, shards := range []string{" 1 ", " 8 "} {
		for _, op := range []string{"get", "range", "put", "watch"} {
			want = append(want, op+shards+"1")
		}
		for _, op := range []string{"get", "range", "put", "put-hot", "put-zipf", "watch"} {
			want = append(want, op+shards+"100", op+shards+"1000")
		}
	}
	for _, cell := range want {
		if !measured[cell] {
			t.Errorf("the gate does not measure %q (cell, shards, clients)", cell)
		}
	}
}

func TestAllBenchmarkStepsHaveValidFlags(t *testing.T) {
	for _, g := range groups {
		for _, s := range g.steps {
			for _, args := range [][]string{nil, strings.Fields(quickFlags)} {
				if _, err := g.options(s.flags, args); err != nil && !needsStrace(err) {
					t.Error(err)
				}
			}
		}
	}
}

func TestInterruptedBenchmarkResumesOnlyWithTheSameBuild(t *testing.T) {
	s, build := suiteOptions{figures: true, docs: t.TempDir()}, setup{Commit: "abcdef0", SHA256: "1"}
	var ran []string
	// run measures the first three groups. The second group misses a performance threshold.
	run := func(failing string) (*results, error) {
		all, err := resume(s.docs, build, false)
		if err != nil {
			t.Fatal(err)
		}
		ran = nil
		return all, all.measure(t.Context(), s, groups[:3], func(g group) (*report, error) {
			ran = append(ran, g.name)
			if g.name == failing {
				return nil, io.ErrUnexpectedEOF
			}
			r := &report{figures: figures{"kvd/1: put, per second": {1, 2}}}
			if g.name == groups[1].name {
				r.missed = []string{"too slow"}
			}
			return r, nil
		})
	}
	if _, err := run(groups[0].name); !errors.Is(err, io.ErrUnexpectedEOF) || len(ran) != 3 {
		t.Fatalf("with a failing group: ran %v, %v", ran, err)
	}
	all, err := run("")
	if err != nil || !slices.Equal(ran, groupNames()[:1]) {
		t.Fatalf("second run: ran %v, %v", ran, err)
	}
	if all.failures() == nil || all.Groups[groups[2].name].Figures["kvd/1: put, per second"] != (figure{1, 2}) {
		t.Errorf("the first run's results are lost: %+v", all)
	}
	s.groups = groupNames()[:3]
	if _, err := run(""); err != nil || len(ran) != 3 {
		t.Errorf("with named groups: ran %v, %v", ran, err)
	}
	build.SHA256 = "2"
	if _, err := resume(s.docs, build, false); err == nil {
		t.Error("the results of another build were accepted")
	}
	if all, err := resume(s.docs, build, true); err != nil || len(all.Groups) > 0 {
		t.Errorf("with -fresh: %+v, %v", all, err)
	}
}

func TestBenchmarkWithRequestErrorsFailsAndSavesNoResults(t *testing.T) {
	c := cell{op: "put", clients: 100, floor: noFloor}
	for failed, want := range map[int64]bool{0: true, 1: false} {
		r := &report{out: io.Discard, figures: figures{}}
		r.add([]line{{cell: c, system: "etcd", opsPerSecond: 2, errors: failed}, {cell: c, system: "kvd/8", opsPerSecond: 1, toEtcd: 0.5}})
		if _, saved := r.figures["kvd/8: put"+throughput]; saved != want || r.floorKept() != want {
			t.Errorf("with %d errors: saved is %v and kept is %v", failed, saved, r.floorKept())
		}
	}
}

func TestShortenedBenchmarkRunsCannotBePublished(t *testing.T) {
	for _, flag := range []string{"-quick", "-pairs=1"} {
		// The binaries do not exist, so no benchmark starts even if the flag is wrongly accepted.
		err := run(t.Context(), []string{"-figures", flag, "-groups=sizes", "-dir", t.TempDir(), "-etcd=missing", "-kvd=missing"})
		if err == nil || !strings.Contains(err.Error(), "cannot be measured with "+flag) {
			t.Errorf("%s: %v", flag, err)
		}
	}
}

func TestRenderReplacesOnlyMarkedSectionsOfPerformancePage(t *testing.T) {
	docs, all := t.TempDir(), &results{Groups: map[string]groupResult{}}
	for _, name := range groupNames() {
		all.Groups[name] = groupResult{Figures: figures{}}
	}
	rows := slices.Clone(pageTables["recovery"].rows)
	for _, p := range chartPanels {
		rows = append(rows, p.rows...)
	}
	for _, r := range rows {
		all.Groups[r.group].Figures[r.figure] = figure{Etcd: 1250, Kvd: 62.5}
	}
	page := "before\n<!--figures:recovery-->\nstale\n<!--/figures-->\nafter\n"
	if err := os.WriteFile(filepath.Join(docs, pageFile), []byte(page), 0o600); err != nil {
		t.Fatal(err)
	}
	files, err := all.generate(docs)
	page = files[pageFile]
	if err != nil || !strings.Contains(page, "| Failover | 1,250 | 62.5 | 0.05× |\n") || strings.Contains(page, "stale") ||
		!strings.HasPrefix(page, "before\n<!--figures:recovery-->\n") || !strings.HasSuffix(page, "<!--/figures-->\nafter\n") {
		t.Errorf("%v:\n%s", err, page)
	}
	// kvd's lower value is worse in the chart's first panel (throughput), and better in the second
	// (time and memory).
	if got := strings.Count(files[chartFile], `class="worse"`); got != len(chartPanels[0].rows) {
		t.Errorf("%d bars are marked as worse", got)
	}
	delete(all.Groups["recovery"].Figures, "kvd/8: restore, s")
	if _, err := all.generate(docs); err == nil {
		t.Error("a table with a missing figure was generated")
	}
}
