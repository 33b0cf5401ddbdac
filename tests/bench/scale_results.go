package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"slices"
)

// scaleResults holds every round of the scale-out benchmark, for one build on one machine.
type scaleResults struct {
	Setup  setup          `json:"setup"`
	Method scaleMethod    `json:"method"`
	Series []*scaleSeries `json:"series"`
}

// scaleSeries is one workload on one system, with a cell for each number of members.
type scaleSeries struct {
	Workload string `json:"workload"`
	System   string `json:"system"`
	Date     string `json:"date"`
	// Error is set if the series could not be completed. Its cells then yield no medians.
	Error string      `json:"error,omitempty"`
	Cells []scaleCell `json:"cells"`
}

func (s *scaleSeries) String() string { return s.Workload + " on " + s.System }

type scaleCell struct {
	Members    int           `json:"members"`
	Adaptation adaptation    `json:"adaptation,omitzero"`
	Rounds     []scaleSample `json:"rounds"`
}

// scaleSample is the result of one round.
type scaleSample struct {
	PerSecond float64 `json:"perSecond"`
	CPUMicros float64 `json:"cpuMicros"` // per operation, of all members together
	// These are the used shares of a member's quota, a disk's bandwidth and the host's cores.
	BusiestCPU  float64 `json:"busiestCPU"`
	MeanCPU     float64 `json:"meanCPU"`
	BusiestDisk float64 `json:"busiestDisk,omitempty"`
	HostCPU     float64 `json:"hostCPU"`

	P50        float64 `json:"p50Millis"`
	P90        float64 `json:"p90Millis"`
	EventP50   float64 `json:"eventP50Millis,omitempty"` // from an update's request to its event
	Failed     int64   `json:"failed"`
	FirstError string  `json:"firstError,omitempty"`
	Layout     string  `json:"layout,omitempty"`
}

func (s *scaleSample) metrics() []*float64 {
	return []*float64{&s.PerSecond, &s.CPUMicros, &s.BusiestCPU, &s.MeanCPU, &s.BusiestDisk, &s.HostCPU, &s.P50, &s.P90, &s.EventP50}
}

// summary returns the median of each metric, the sum of the failures and the last layout.
func (c scaleCell) summary() (s scaleSample) {
	for i, metric := range s.metrics() {
		var values []float64
		for _, r := range c.Rounds {
			values = append(values, *r.metrics()[i])
		}
		*metric = median(values)
	}
	for _, r := range c.Rounds {
		s.Failed, s.FirstError, s.Layout = s.Failed+r.Failed, cmp.Or(s.FirstError, r.FirstError), r.Layout
	}
	return s
}

// measured returns the cells of a series, or nil if the series is missing or has failed.
func (s *scaleSeries) measured() []scaleCell {
	if s == nil || s.Error != "" {
		return nil
	}
	return s.Cells
}

// cell returns a cell without rounds if that number of members was not measured.
func (s *scaleSeries) cell(members int) scaleCell {
	for _, c := range s.measured() {
		if c.Members == members {
			return c
		}
	}
	return scaleCell{}
}

// rate returns the median throughput, or 0 if it was not measured.
func (s *scaleSeries) rate(members int) float64 { return s.cell(members).summary().PerSecond }

func (all *scaleResults) find(workload, system string) *scaleSeries {
	for _, s := range all.Series {
		if s.Workload == workload && s.System == system {
			return s
		}
	}
	return nil
}

// put adds a series, or replaces it as a whole, so that a gain never compares different runs.
func (all *scaleResults) put(s *scaleSeries) {
	if i := slices.Index(all.Series, all.find(s.Workload, s.System)); i >= 0 {
		all.Series[i] = s
		return
	}
	all.Series = append(all.Series, s)
}

// adopt records the setup and method of this run. It fails if the saved series have others.
func (all *scaleResults) adopt(now setup, method scaleMethod) error {
	saved := all.Setup
	// A run without etcd does not know etcd's version.
	saved.Etcd, now.Etcd = cmp.Or(saved.Etcd, now.Etcd), cmp.Or(now.Etcd, saved.Etcd)
	if len(all.Series) > 0 && (saved != now || all.Method != method) {
		return fmt.Errorf("the saved results are of another build, machine or method; leave out -append to replace them\n"+
			"  saved: %+v %+v\n  now:   %+v %+v", saved, all.Method, now, method)
	}
	all.Setup, all.Method = now, method
	return nil
}

func loadScaleResults(path string) (*scaleResults, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("reading the results of make bench-scale: %w", err)
	}
	all := &scaleResults{}
	if err := json.Unmarshal(text, all); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	if len(all.Series) == 0 || slices.Contains(all.Series, nil) {
		return nil, fmt.Errorf("%s does not contain results of make bench-scale", path)
	}
	return all, nil
}

func (all *scaleResults) save(path string) error {
	text, err := json.MarshalIndent(all, "", "  ")
	if err != nil {
		return err
	}
	return replaceResults(path, text)
}
