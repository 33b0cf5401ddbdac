package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"
)

const (
	minLargeBytes, maxLargeBytes = 10_000_000, 1_000_000_000_000
	// diskReserve is the disk space that the large-store benchmark leaves free. It is more than the
	// free space at which kvd raises its NOSPACE alarm.
	diskReserve = 2_000_000_000
	// stepTimeout limits each step after the store has grown.
	stepTimeout = 30 * time.Minute
)

// largeOptions holds the flags of the large-store benchmark.
type largeOptions struct {
	// bytes is the total size of all values to write, counting both current and old versions.
	bytes      int64
	splitBytes int64
	steps      []string
}

func (o *largeOptions) parse(size, steps string) error {
	n, err := humanize.ParseBytes(size)
	if err != nil || n < minLargeBytes || n > maxLargeBytes {
		return fmt.Errorf("-large-size: %q is not a size from %s to %s", size, humanize.Bytes(minLargeBytes), humanize.Bytes(maxLargeBytes))
	}
	o.bytes, o.steps = int64(n), strings.FieldsFunc(steps, func(r rune) bool { return r == ',' })
	for _, step := range o.steps {
		if largeSteps[step] == nil {
			return fmt.Errorf("-large-steps: %q is not one of %s", step, strings.Join(slices.Sorted(maps.Keys(largeSteps)), ", "))
		}
	}
	return nil
}

// largeRun is one run of the large-store benchmark on one system.
type largeRun struct {
	o   *options
	s   *system
	cli *clientv3.Client
	// puts counts the writes of large objects. written is the total size of their values in bytes.
	puts    int
	written int64
	// compacted is set once the history has been discarded.
	compacted bool
	// snapshotFile is empty until a snapshot has been saved.
	snapshotFile string
	results      []largeResult
	began        time.Time
}

// largeResult is one measured value. Its name includes the unit.
type largeResult struct {
	name  string
	value float64
}

// errSkipped marks a step that cannot run here. It does not fail the benchmark.
var errSkipped = errors.New("skipped")

// measureLarge runs the large-store benchmark on one system after the other, so that each system
// has the whole disk. If a system fails, the others still run.
func measureLarge(ctx context.Context, o *options, r *report, members int) error {
	big := *o
	big.load.keys, big.spread, big.quota = 0, false, max(o.quota, 4*o.large.bytes)
	var runs []*largeRun
	var failures error
	measure := func(o options, name, kind string) {
		run := &largeRun{o: &o, began: time.Now()}
		if err := run.measure(ctx, name, kind, members); err != nil {
			failures = errors.Join(failures, fmt.Errorf("%s: %w", name, err))
		}
		if run.s != nil {
			runs = append(runs, run)
		}
	}
	for _, kind := range o.stores() {
		if kind == kindKvd && o.other != "" {
			other := big
			other.kvd = o.other
			measure(other, "other", kind)
		}
		measure(big, kind, kind)
	}
	text := fmt.Sprintf("A store of %.1f GB on %d members, half live objects of 10 to 20 KB and half history, written by %d clients. "+
		"Memory and disk space are those of the largest member.\n\n%s", gigabytes(o.large.bytes), members, largeClientCount, largeTable(runs))
	fmt.Println(text)
	r.more = append(r.more, text)
	return failures
}

// measure starts a system, grows its store and runs the steps. It runs the remaining steps even
// after a failure, because growing the store again is expensive.
func (l *largeRun) measure(ctx context.Context, name, kind string, members int) (err error) {
	if err := l.needDisk(l.o.large.bytes * int64(members)); err != nil {
		return err
	}
	if l.s, err = startSystem(ctx, l.o, name, kind, 0, members); err != nil {
		return err
	}
	defer l.s.close()
	defer l.removeSnapshot()
	if l.cli, err = l.s.cluster.Client(l.s.cluster.Members[0]); err != nil {
		return err
	}
	defer l.cli.Close()
	var peak memory
	var failures error
	run := func(ctx context.Context, name string, step func(*largeRun, context.Context) error) {
		memory := watchPeakMemory(slices.Clone(l.s.cluster.Members))
		err := step(l, ctx)
		peak = peak.atLeast(memory())
		l.reportFailure(name, err)
		if err != nil && !errors.Is(err, errSkipped) {
			failures = errors.Join(failures, fmt.Errorf("%s: %w", name, err))
		}
	}
	run(ctx, "grow", (*largeRun).grow)
	for _, name := range l.o.large.steps {
		if ctx.Err() != nil || l.puts == 0 {
			break
		}
		stepCtx, cancel := context.WithTimeout(ctx, stepTimeout)
		run(stepCtx, name, largeSteps[name])
		cancel()
	}
	l.record("peak memory, MB", float64(peak.resident)/1e6)
	l.record("peak memory without mapped files, MB", float64(peak.anonymous)/1e6)
	return errors.Join(failures, ctx.Err())
}

func (l *largeRun) printf(format string, args ...any) {
	fmt.Printf("%-5s %5.0f s  %s\n", l.s.name, time.Since(l.began).Seconds(), fmt.Sprintf(format, args...))
}

func (l *largeRun) reportFailure(step string, err error) {
	if err != nil {
		l.printf("%s: %v", step, err)
	}
}

// record prints a result and keeps it for the final table. If the name is already taken, because a
// step was repeated, the result gets a new row with the suffix "(again)".
func (l *largeRun) record(name string, value float64) {
	for l.find(name) >= 0 {
		name += " (again)"
	}
	l.printf("%s: %.2f", name, value)
	l.results = append(l.results, largeResult{name, value})
}

func (l *largeRun) find(name string) int {
	return slices.IndexFunc(l.results, func(r largeResult) bool { return r.name == name })
}

// timed records how long fn takes, unless it fails.
func (l *largeRun) timed(name string, fn func() error) error {
	began := time.Now()
	if err := fn(); err != nil {
		return err
	}
	l.record(name+", s", time.Since(began).Seconds())
	return nil
}

// needDisk returns errSkipped unless the disk has room for the given bytes plus diskReserve.
func (l *largeRun) needDisk(bytes int64) error {
	var st unix.Statfs_t
	if err := unix.Statfs(l.o.dir, &st); err != nil {
		return fmt.Errorf("checking free disk space: %w", err)
	}
	if free := int64(st.Bavail) * int64(st.Bsize); free < bytes+diskReserve {
		return fmt.Errorf("%w: needs %.1f GB of disk space and a reserve of %.1f GB, but only %.1f GB are free",
			errSkipped, gigabytes(bytes), gigabytes(diskReserve), gigabytes(free))
	}
	return nil
}

// memberDisk returns the disk space of the largest member.
func (l *largeRun) memberDisk() (largest int64, err error) {
	for _, m := range l.s.cluster.Members {
		n, err := allocated(m.DataDir)
		if err != nil {
			return 0, err
		}
		largest = max(largest, n)
	}
	return largest, nil
}

// recordDisk records the disk space of the largest member once its background work has ended.
func (l *largeRun) recordDisk(ctx context.Context, name string) error {
	if err := l.s.settle(ctx); err != nil {
		return err
	}
	disk, err := l.memberDisk()
	if err == nil {
		l.record(name+", GB", gigabytes(disk))
	}
	return err
}

func gigabytes(bytes int64) float64 { return float64(bytes) / 1e9 }

// largeTable returns the results in Markdown, with one row per result and one column per system.
func largeTable(runs []*largeRun) string {
	etcd := slices.IndexFunc(runs, func(l *largeRun) bool { return l.s.kind == kindEtcd })
	var names []string
	header := []string{"measurement"}
	for i, l := range runs {
		header = append(header, l.s.name)
		if etcd >= 0 && i != etcd {
			header = append(header, "x etcd")
		}
		for _, r := range l.results {
			if !slices.Contains(names, r.name) {
				names = append(names, r.name)
			}
		}
	}
	var b strings.Builder
	fmt.Fprintf(&b, "| %s |\n| --- |%s\n", strings.Join(header, " | "), strings.Repeat(" ---: |", len(header)-1))
	for _, name := range names {
		row := []string{name}
		for i, l := range runs {
			value, ratio := "-", "-"
			if at := l.find(name); at >= 0 {
				value = fmt.Sprintf("%.2f", l.results[at].value)
				if etcd >= 0 {
					if base := runs[etcd].find(name); base >= 0 && runs[etcd].results[base].value > 0 {
						ratio = fmt.Sprintf("%.2f", l.results[at].value/runs[etcd].results[base].value)
					}
				}
			}
			row = append(row, value)
			if etcd >= 0 && i != etcd {
				row = append(row, ratio)
			}
		}
		fmt.Fprintf(&b, "| %s |\n", strings.Join(row, " | "))
	}
	return b.String()
}
