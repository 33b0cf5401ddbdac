package main

import (
	"errors"
	"fmt"
	"io"
	"slices"
)

// A gain is relative to baseMembers. The floors apply to the gain of floorMembers.
const baseMembers, floorMembers = 3, 9

// gainFloors apply to kvd with default settings.
var gainFloors = []struct {
	workload string
	gain     float64
}{{"put", 1.5}, {"get", 2}}

const (
	// saturatedHost is the share of the host's cores above which members compete for them.
	saturatedHost = 0.9
	// limitReached is the share of its limit that the busiest member uses if that limit binds.
	limitReached = 0.8
	// limitExceeded allows for the file system's journal, which is not throttled.
	limitExceeded = 1.25
)

const scaleRow = "%-8v %-6v %7v %6v %7v %6v %7v %9v %10v %6v %6v %7v %7v %8v %6v  %v\n"

var scaleHeader = fmt.Sprintf(scaleRow, "workload", "system", "members", "round", "ops/s", "gain", "to etcd", "CPU µs/op",
	"max/mean %", "disk %", "host %", "p50 ms", "p90 ms", "event ms", "failed", "layout")

func (m scaleMethod) describe() string {
	return fmt.Sprintf("The machines are emulated on one host: each member has a quota of %g cores and its own file system.", m.Cores)
}

// formatGain formats a ratio, or a dash if the baseline was not measured.
func formatGain(rate, base float64) string {
	if base == 0 {
		return "-"
	}
	return fmt.Sprintf("%.2f×", rate/base)
}

func (all *scaleResults) row(s *scaleSeries, members int, round string, r scaleSample) string {
	whole := func(v float64) string {
		if v == 0 {
			return "-"
		}
		return fmt.Sprintf("%.0f", v)
	}
	return fmt.Sprintf(scaleRow, s.Workload, s.System, members, round, formatValue(r.PerSecond),
		formatGain(r.PerSecond, s.rate(baseMembers)), formatGain(r.PerSecond, all.find(s.Workload, kindEtcd).rate(members)),
		whole(r.CPUMicros), whole(100*r.BusiestCPU)+"/"+whole(100*r.MeanCPU), whole(100*r.BusiestDisk), whole(100*r.HostCPU),
		formatValue(r.P50), formatValue(r.P90), whole(r.EventP50), r.Failed, r.Layout)
}

func (all *scaleResults) rows(s *scaleSeries) (text string) {
	for _, c := range s.measured() {
		text += all.row(s, c.Members, "median", c.summary())
	}
	return text
}

func (c scaleCell) saturated() bool {
	return slices.ContainsFunc(c.Rounds, func(r scaleSample) bool { return r.HostCPU >= saturatedHost })
}

// warning explains why the emulated machines did not limit the cell's throughput, or is empty.
func (c scaleCell) warning(workload string) string {
	switch s := c.summary(); {
	case c.saturated():
		return "the host was saturated, so the quota was not the limit; stop other programs or lower -quota"
	case workload == diskWorkload && s.BusiestDisk < limitReached:
		return fmt.Sprintf("the busiest disk used only %.0f%% of its bandwidth; lower -disk", 100*s.BusiestDisk)
	case workload != diskWorkload && s.BusiestCPU < limitReached:
		return fmt.Sprintf("the busiest member used only %.0f%% of its quota", 100*s.BusiestCPU)
	}
	return ""
}

func (c scaleCell) failure() error {
	if s := c.summary(); s.Failed > 0 {
		return fmt.Errorf("%d requests failed, the first with: %s", s.Failed, s.FirstError)
	}
	for _, r := range c.Rounds {
		if r.BusiestDisk > limitExceeded {
			return fmt.Errorf("the bandwidth limit did not hold on this machine: a disk wrote %.0f%% of it", 100*r.BusiestDisk)
		}
	}
	return nil
}

// report prints the medians, the warnings and a verdict for each floor, and returns all failures.
func (all *scaleResults) report(w io.Writer) (failed error) {
	table, warnings := scaleHeader, ""
	for _, s := range all.Series {
		table += all.rows(s)
		if s.Error != "" {
			failed = errors.Join(failed, fmt.Errorf("%s: %s", s, s.Error))
		}
		for _, c := range s.measured() {
			if text := c.warning(s.Workload); text != "" {
				warnings += fmt.Sprintf("warning: %s, %d members: %s\n", s, c.Members, text)
			}
			if err := c.failure(); err != nil {
				failed = errors.Join(failed, fmt.Errorf("%s, %d members: %w", s, c.Members, err))
			}
		}
	}
	fmt.Fprintf(w, "\n%s\n%s", table, warnings)
	for _, floor := range gainFloors {
		s := all.find(floor.workload, kindKvd)
		base, grown := s.rate(baseMembers), s.rate(floorMembers)
		goal := fmt.Sprintf("%s on kvd must gain %g× from %d to %d members", floor.workload, floor.gain, baseMembers, floorMembers)
		verdict := "passed"
		switch small, large := s.cell(baseMembers), s.cell(floorMembers); {
		case base == 0 || grown == 0:
			fmt.Fprintf(w, "%s: not measured\n", goal)
			continue
		case grown < floor.gain*base:
			verdict = "FAILED"
			failed = errors.Join(failed, fmt.Errorf("%s, but gained %s", goal, formatGain(grown, base)))
		case small.failure() != nil || large.failure() != nil:
			verdict = "inconclusive, because requests failed"
		case small.saturated() || large.saturated():
			verdict = "inconclusive, because the host was saturated"
		case all.Method.Rounds < scaleRounds || all.Method.Seconds < scaleSeconds:
			verdict = "inconclusive, because the run was too short"
		}
		fmt.Fprintf(w, "%s: %s, %s\n", goal, formatGain(grown, base), verdict)
	}
	return failed
}
