package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/kvd-io/kvd/tests/cluster"
)

// The targets of a failure. In etcd, the leader serves all keys, so it is also the owner.
const (
	targetLeader   = "leader"
	targetOwner    = "owner"
	targetFollower = "follower"
)

// failureOptions are the flags of the measurement.
type failureOptions struct {
	cluster           *cluster.Options
	etcd, kvctl, page string
	runs              int
	window            time.Duration
}

// cell is one failure of one member of a cluster, and its results.
type cell struct {
	members int
	failure failure
	target  string
	// etcd is nil if only kvd was measured.
	kvd, etcd *outages
}

func (c cell) String() string {
	return fmt.Sprintf("%d members, %s, %s", c.members, c.failure.name, c.target)
}

// failures measures how long each kind of request fails at the healthy members after one member
// has failed. Each run has a new cluster, with every member in its own network namespace.
func failures(opts *cluster.Options) func(context.Context) error {
	o := failureOptions{cluster: opts}
	var names []string
	for _, f := range allFailures {
		names = append(names, f.name)
	}
	sizes := listFlag("members", "cluster sizes", []string{"3", "4", "7"}, "5", "6", "8", "9")
	selected := listFlag("failures", "failures", names)
	targets := listFlag("targets", "members to fail", []string{targetLeader, targetOwner, targetFollower})
	flag.StringVar(&o.etcd, "etcd", "", "the etcd `binary` to compare with (default: measure only kvd)")
	flag.StringVar(&o.kvctl, "kvctl", "bin/kvctl", "the kvctl `binary`")
	flag.StringVar(&o.page, "page", "", "Markdown `file` whose table to replace with the results; needs -etcd")
	flag.StringVar(&opts.Dir, "dir", "", "existing `directory` in which to keep data and logs (default: a temporary one)")
	flag.IntVar(&o.runs, "runs", 3, "runs per cell, of which the median is reported")
	flag.DurationVar(&o.window, "window", 12*time.Second, "how long to measure after each failure")
	return func(ctx context.Context) error {
		if err := o.validate(); err != nil {
			return err
		}
		if isolated, err := cluster.Isolate(); err != nil {
			return err
		} else if isolated != nil {
			defer context.AfterFunc(ctx, func() { _ = isolated.Process.Signal(syscall.SIGTERM) })()
			return isolated.Wait()
		}
		var cells []cell
		for _, size := range *sizes {
			members, _ := strconv.Atoi(size) // listFlag has checked it
			for _, name := range *selected {
				for _, target := range *targets {
					cells = append(cells, cell{members: members, failure: allFailures[slices.Index(names, name)], target: target})
				}
			}
		}
		if err := o.measure(ctx, cells); err != nil {
			return err
		}
		printOutages(cells)
		if o.page != "" {
			if err := writeFailureTable(o.page, cells, o.runs); err != nil {
				return err
			}
		}
		return checkOutages(cells)
	}
}

func (o failureOptions) validate() error {
	switch {
	case o.runs < 1 || o.window <= maxOutage+recoveredWithin:
		return fmt.Errorf("-runs must be positive, and -window longer than %v", maxOutage+recoveredWithin)
	case o.page == "":
		return nil
	case o.etcd == "":
		return errors.New("-page needs -etcd")
	}
	page, err := os.ReadFile(o.page)
	if err == nil {
		_, err = replaceFailureTable(string(page), "")
	}
	return err
}

// listFlag registers a flag that selects some values, separated by commas. All of the defaults and
// of more are valid.
func listFlag(name, usage string, defaults []string, more ...string) *[]string {
	valid, selected := slices.Concat(defaults, more), defaults
	flag.Func(name, fmt.Sprintf("%s, as a comma-separated `list` (default %s)", usage, strings.Join(defaults, ",")), func(text string) error {
		selected = strings.Split(text, ",")
		for _, value := range selected {
			if !slices.Contains(valid, value) {
				return fmt.Errorf("%q is not one of %s", value, strings.Join(valid, ", "))
			}
		}
		return nil
	})
	return &selected
}

// measure fills in the results of the cells. The runs of kvd and etcd alternate, so that other load
// on the machine affects both.
func (o failureOptions) measure(ctx context.Context, cells []cell) error {
	for i := range cells {
		c := &cells[i]
		for _, system := range o.systems(c) {
			*system.results = &outages{}
		}
		for range o.runs {
			for _, system := range o.systems(c) {
				run, err := o.run(ctx, *c, system.binary, system.name == "kvd")
				if err != nil {
					return fmt.Errorf("%s with %v: %w", system.name, c, err)
				}
				(*system.results).add(run)
				kind := run.slowest()
				logf("%v: %s: slowest request: %s, %s; leases lost: %d", c, system.name, kind, seconds(run.median(kind)), run.lostLeases)
			}
		}
	}
	return nil
}

// system is kvd or etcd, with the place for its results in one cell.
type system struct {
	name, binary string
	results      **outages
}

func (o failureOptions) systems(c *cell) []system {
	all := []system{{"kvd", o.cluster.Binary, &c.kvd}}
	if o.etcd != "" {
		all = append(all, system{"etcd", o.etcd, &c.etcd})
	}
	return all
}
