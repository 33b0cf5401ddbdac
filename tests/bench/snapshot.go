package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
)

// snapshotSample holds the measurements of one system in one round of the snapshot benchmark.
type snapshotSample struct {
	// save and restore are the times taken to save and to restore the snapshot. bytes is the size
	// of the snapshot file.
	save, restore time.Duration
	bytes         int64
	// memory is the largest increase of any member's memory over its idle level, during a save
	// without other load. tool is the peak memory of the program that restores the snapshot.
	memory, tool int64
	// calm is the p99 latency of a steady load of puts. busy is the same latency while snapshots
	// are being saved.
	calm, busy time.Duration
}

const (
	// putters is the number of goroutines that send the steady load of puts. There are enough that
	// one slow response does not delay other puts.
	putters = 64
	// memoryEvery is how often the members' memory is read during a save.
	memoryEvery = 10 * time.Millisecond
)

// measureSnapshot loads the same keys into all systems and overwrites some of them. It then
// measures saving a snapshot with etcdctl, and restoring it with etcdutl (for etcd) or kvctl (for
// kvd).
func measureSnapshot(ctx context.Context, o *options, r *report, members int) error {
	big := *o
	big.load.keys = o.snapshotKeys
	big.systems = o.stores()
	systems, err := startAll(ctx, &big, members)
	if err != nil {
		return err
	}
	defer closeAll(systems)
	return runSnapshot(ctx, &big, r, systems)
}

// runSnapshot measures saving and restoring snapshots of running systems.
func runSnapshot(ctx context.Context, o *options, r *report, systems []*system) error {
	took, err := sampleRounds(ctx, o, systems, nil, func(n int, s *system) (snapshotSample, error) {
		if n == 0 {
			if err := s.update(ctx, o.load.keys/10, o.load); err != nil {
				return snapshotSample{}, err
			}
		}
		return s.snapshot(ctx, o)
	})
	if err != nil {
		return err
	}
	addFigures(r.figures, systems, took, snapshotColumns)
	text := snapshotTable(o, systems, took, systems[0].members())
	fmt.Println(text)
	r.more = append(r.more, text)
	return nil
}

// measureSave measures only how long it takes to save a snapshot of keys with large values.
func measureSave(ctx context.Context, o *options, r *report, members int) error {
	big := *o
	big.load.valueBytes, big.load.values = keysOnlyValueBytes, objects(keysOnlyValueBytes)
	big.systems = o.stores()
	systems, err := startAll(ctx, &big, members)
	if err != nil {
		return err
	}
	defer closeAll(systems)
	return runSave(ctx, &big, r, systems)
}

// runSave measures how long running systems take to save a snapshot.
func runSave(ctx context.Context, o *options, r *report, systems []*system) error {
	file := filepath.Join(o.dir, "save.db")
	columns := []column[time.Duration]{{"snapshot save, s", time.Duration.Seconds, true}}
	took, err := sampleRounds(ctx, o, systems, columns, func(_ int, s *system) (time.Duration, error) {
		took, err := s.save(ctx, o, file)
		if err != nil {
			return 0, err
		}
		return took, os.Remove(file)
	})
	if err != nil {
		return err
	}
	title := fmt.Sprintf("Snapshot of %d keys with values of %d bytes on %d members, medians of %d.",
		o.load.keys, o.load.valueBytes, systems[0].members(), len(took[0]))
	addTable(r, title, systems, took, columns)
	return nil
}

// snapshot measures one system's snapshot save and restore, and its put latency with and without
// concurrent saves.
func (s *system) snapshot(ctx context.Context, o *options) (out snapshotSample, err error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	dir, err := os.MkdirTemp(o.dir, "snapshot-")
	if err != nil {
		return out, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	file := filepath.Join(dir, "db")

	watch, err := watchMemory(s.cluster.Pids())
	if err != nil {
		return out, err
	}
	out.save, err = s.save(ctx, o, file)
	out.memory = watch()
	if err != nil {
		return out, err
	}
	info, err := os.Stat(file)
	if err != nil {
		return out, err
	}
	out.bytes = info.Size()

	cmd := exec.CommandContext(ctx, s.restoreTool(o), "snapshot", "restore", file, "--data-dir", filepath.Join(dir, "data"))
	began := time.Now()
	if said, err := cmd.CombinedOutput(); err != nil {
		return out, fmt.Errorf("restoring: %w: %s", err, said)
	}
	out.restore = time.Since(began)
	if usage, ok := cmd.ProcessState.SysUsage().(*syscall.Rusage); ok {
		out.tool = usage.Maxrss << 10
	}

	if out.calm, err = s.steadyLoad(ctx, o, func(ctx context.Context) error {
		select {
		case <-time.After(o.load.duration):
		case <-ctx.Done():
		}
		return ctx.Err()
	}); err != nil {
		return out, err
	}
	out.busy, err = s.steadyLoad(ctx, o, func(ctx context.Context) error {
		for end := time.Now().Add(o.load.duration); ; {
			if _, err := s.save(ctx, o, file); err != nil || time.Now().After(end) {
				return err
			}
		}
	})
	return out, err
}

// restoreTool returns the program that restores a snapshot for the system.
func (s *system) restoreTool(o *options) string {
	if s.kind == kindKvd {
		return o.kvctl
	}
	return o.etcdutl
}

// save saves a snapshot of a system with stock etcdctl.
func (s *system) save(ctx context.Context, o *options, file string) (time.Duration, error) {
	began := time.Now()
	out, err := exec.CommandContext(ctx, o.etcdctl, "--endpoints", s.cluster.Members[0].ClientURL, "snapshot", "save", file).CombinedOutput()
	if err != nil {
		return 0, fmt.Errorf("saving: %w: %s", err, out)
	}
	return time.Since(began), nil
}

// watchMemory samples the resident memory of the processes until stop is called. stop returns the
// largest increase of any process over its initial memory.
func watchMemory(pids []int) (stop func() int64, err error) {
	idle := make([]int64, len(pids))
	for i, pid := range pids {
		if idle[i], err = cluster.RSS(pid); err != nil {
			return nil, err
		}
	}
	most := int64(0)
	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		tick := time.NewTicker(memoryEvery)
		defer tick.Stop()
		for {
			for i, pid := range pids {
				if now, err := cluster.RSS(pid); err == nil {
					most = max(most, now-idle[i])
				}
			}
			select {
			case <-tick.C:
			case <-done:
				return
			}
		}
	})
	return func() int64 {
		close(done)
		wg.Wait()
		return most
	}, nil
}

// steadyLoad puts keys at a steady rate while the function beside runs. It returns the p99 latency,
// measured from each put's scheduled time to its response.
func (s *system) steadyLoad(ctx context.Context, o *options, beside func(context.Context) error) (time.Duration, error) {
	cli, err := s.cluster.Client(s.cluster.Members[0])
	if err != nil {
		return 0, err
	}
	defer cli.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	value := strings.Repeat("s", o.load.valueBytes)
	every := time.Second * putters / time.Duration(o.snapshotRate)
	began := time.Now().Add(o.load.warmup)
	stop := make(chan struct{})
	hists := make([]histogram, putters)
	errs := make([]error, putters)
	var wg sync.WaitGroup
	for p := range putters {
		wg.Go(func() {
			errs[p] = putSteadily(ctx, cli, p, o, value, began, every, stop, &hists[p])
		})
	}
	time.Sleep(time.Until(began))
	err = beside(ctx)
	close(stop)
	wg.Wait()
	var all histogram
	for p := range putters {
		all.merge(&hists[p])
	}
	if err = errors.Join(append(errs, err)...); err == nil && all.n == 0 {
		err = errors.New("nothing was put in the measured time")
	}
	return all.quantile(0.99), err
}

// putSteadily runs one goroutine of the steady load. It sends puts at the given interval until stop
// is closed, and records their latencies in h. Puts that are scheduled before the given start time
// are a warm-up, and are not recorded.
func putSteadily(ctx context.Context, cli *clientv3.Client, p int, o *options, value string,
	began time.Time, every time.Duration, stop <-chan struct{}, h *histogram) error {
	due := time.Now().Add(every * time.Duration(p) / putters)
	for n := p; ; n += putters {
		timer := time.NewTimer(time.Until(due))
		select {
		case <-timer.C:
		case <-stop:
			timer.Stop()
			return nil
		}
		if _, err := cli.Put(ctx, string(benchKey(n*7919%o.load.keys)), value); err != nil {
			return fmt.Errorf("steady load: %w", err)
		}
		if !due.Before(began) {
			h.add(time.Since(due))
		}
		due = due.Add(every)
	}
}

// snapshotTable formats the results of the snapshot benchmark as a Markdown table. For each system,
// it shows the median values and the median ratios to etcd.
func snapshotTable(o *options, systems []*system, took [][]snapshotSample, members int) string {
	var b strings.Builder
	fmt.Fprintf(&b, "Snapshots of %d members with %d keys of %d bytes and %d updates, medians of %d; p99 of %d puts/s, alone and while snapshots are saved. "+
		"Memory is the peak above idle of the member that grew most, and of the restoring program.\n\n",
		members, o.load.keys, o.load.valueBytes, o.load.keys/10, o.pairs, o.snapshotRate)
	b.WriteString(table(systems, took, snapshotColumns))
	return b.String()
}

var snapshotColumns = []column[snapshotSample]{
	{"file, MB", func(s snapshotSample) float64 { return float64(s.bytes) / 1e6 }, false},
	{"save, MB/s", func(s snapshotSample) float64 { return float64(s.bytes) / 1e6 / s.save.Seconds() }, false},
	{"save, s", func(s snapshotSample) float64 { return s.save.Seconds() }, true},
	{"restore, MB/s", func(s snapshotSample) float64 { return float64(s.bytes) / 1e6 / s.restore.Seconds() }, false},
	{"restore, s", func(s snapshotSample) float64 { return s.restore.Seconds() }, true},
	{"member, MB", func(s snapshotSample) float64 { return float64(s.memory) / 1e6 }, false},
	{"restore, MB", func(s snapshotSample) float64 { return float64(s.tool) / 1e6 }, true},
	{"p99 alone, ms", func(s snapshotSample) float64 { return float64(s.calm.Microseconds()) / 1000 }, true},
	{"p99 saving, ms", func(s snapshotSample) float64 { return float64(s.busy.Microseconds()) / 1000 }, true},
	{"saving / alone", func(s snapshotSample) float64 { return float64(s.busy) / float64(s.calm) }, true},
}
