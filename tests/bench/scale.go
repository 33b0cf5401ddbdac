package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"syscall"
	"time"
)

// runScale runs the subcommand "scale".
func runScale(ctx context.Context, args []string) error {
	o, err := parseScaleOptions(args)
	if errors.Is(err, flag.ErrHelp) {
		return nil
	}
	if err != nil {
		return err
	}
	all := &scaleResults{}
	if o.render || o.add {
		if all, err = loadScaleResults(o.results); err != nil {
			return err
		}
	}
	for _, dir := range []string{filepath.Dir(o.results), filepath.Dir(o.chart), filepath.Clean(o.profileDir)} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
	}
	if !o.render {
		// Mounts and cgroups outlive the process, so a closed pipe or terminal must not kill it.
		// SIGPIPE cannot serve to end the run, because a closed connection raises it too.
		signal.Ignore(syscall.SIGPIPE)
		if !signal.Ignored(syscall.SIGHUP) {
			var stop context.CancelFunc
			ctx, stop = signal.NotifyContext(ctx, syscall.SIGHUP)
			defer stop()
		}
		if err = measureScale(ctx, o, all); err != nil && len(all.Series) == 0 {
			return err
		}
	}
	err = errors.Join(err, all.report(os.Stdout), os.WriteFile(o.chart, []byte(all.chart()), 0o644))
	fmt.Printf("results: %s\nchart: %s\n", o.results, o.chart)
	return err
}

// measureScale measures and saves one series after another. A series that fails does not stop the
// others.
func measureScale(ctx context.Context, o *scaleOptions, all *scaleResults) (err error) {
	host, err := newScaleHost(slices.Contains(o.workloads, diskWorkload))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, host.close()) }()
	if err := o.prepare(ctx); err != nil {
		return err
	}
	defer os.RemoveAll(o.dir)
	if slices.Contains(o.workloads, diskWorkload) {
		if err := host.checkDiskLimit(o.dir, o.method); err != nil {
			return fmt.Errorf(noDiskLimit, err)
		}
	}
	now, err := readSetup(ctx, &o.options)
	if err != nil {
		return err
	}
	if err := all.adopt(now, o.method); err != nil {
		return err
	}
	fmt.Printf("%s\n%s", o.method.describe(), scaleHeader)
	for _, workload := range o.workloads {
		for _, name := range o.systems {
			s := &scaleSeries{System: name, Workload: workload, Date: time.Now().UTC().Format(time.DateOnly)}
			err := s.measure(ctx, o, host, func(c scaleCell, round int) {
				fmt.Print(all.row(s, c.Members, fmt.Sprint(round+1), c.Rounds[round]))
			})
			if ctx.Err() != nil {
				return errors.Join(fmt.Errorf("%s was interrupted", s), err)
			}
			if err != nil {
				s.Error = err.Error()
				fmt.Printf("%s FAILED: %v\n", s, err)
			}
			all.put(s)
			fmt.Print(all.rows(s))
			if err := all.save(o.results); err != nil {
				return err
			}
		}
	}
	return nil
}

// measure starts a new cluster of each size, so that no workload benefits from the placement that
// another has caused, and measures the clusters in alternation.
//
// Idle clusters keep running, because pausing them would cause elections that change the placement.
// Only one system runs at a time, and the order is fixed. That limits the CPU time that idle
// members take, and keeps each idle period too short for the scheduler to gather the shards again.
func (s *scaleSeries) measure(ctx context.Context, o *scaleOptions, host *scaleHost, show func(c scaleCell, round int)) (err error) {
	var clusters []*scaleCluster
	defer func() {
		for _, c := range clusters {
			err = errors.Join(err, c.close())
		}
	}()
	for round := range o.method.Rounds {
		for i, members := range o.members {
			if round == 0 {
				c, err := startScaleCluster(ctx, o, host, s.System, s.Workload, members)
				if err != nil {
					return fmt.Errorf("starting %d members: %w", members, err)
				}
				clusters = append(clusters, c)
				adapted, err := c.adapt(ctx)
				if err != nil {
					return fmt.Errorf("adaptation of %d members: %w", members, err)
				}
				s.Cells = append(s.Cells, scaleCell{Members: members, Adaptation: adapted})
			}
			sample, err := clusters[i].measure(ctx)
			if err != nil {
				return fmt.Errorf("round %d of %d members: %w", round+1, members, err)
			}
			s.Cells[i].Rounds = append(s.Cells[i].Rounds, sample)
			show(s.Cells[i], round)
		}
	}
	if o.profileDir != "" {
		for _, c := range clusters {
			err = errors.Join(err, c.profile(ctx))
		}
	}
	return err
}
