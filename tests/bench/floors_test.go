package main

import (
	"io"
	"slices"
	"testing"

	"github.com/dustin/go-humanize"
)

func TestBenchmarkFailsIfKvdIsTooSlowComparedWithEtcd(t *testing.T) {
	systems := []*system{{name: "etcd", kind: kindEtcd}, {name: "kvd/1", kind: kindKvd}}
	columns := []column[float64]{{"keys-only, ms", func(v float64) float64 { return v }, true}}
	for kvd, want := range map[float64]bool{14: true, 16: false} {
		r := &report{out: io.Discard, figures: figures{}}
		addTable(r, "", systems, [][]float64{{10}, {kvd}}, columns)
		if got := r.floorKept(); got != want {
			t.Errorf("%v ms against 10 ms: kept is %v", kvd, got)
		}
	}
}

func TestPutThroughputAndMemoryThresholdsAreEnforced(t *testing.T) {
	large, memory := cell{op: "put", clients: largeClients, size: humanize.Bytes(1_400_000)}, cell{op: "put", clients: 1000, memory: true}
	for name, c := range map[string]struct {
		line line
		kept bool
	}{
		"fast large puts": {line{cell: large, system: "kvd/8", toEtcd: 1.2}, true},
		"slow large puts": {line{cell: large, system: "kvd/8", toEtcd: 0.9}, false},
		"raised floor":    {line{cell: cell{clients: 100, floor: putFloor}, system: "kvd/8", toEtcd: 1.4}, false},
		"little memory":   {line{cell: memory, system: "kvd/64", rssToEtcd: 4}, true},
		"much memory":     {line{cell: memory, system: "kvd/64", rssToEtcd: 4.4}, false},
	} {
		if checked, kept := c.line.floor(); !checked || kept != c.kept {
			t.Errorf("%s: checked is %v and kept is %v", name, checked, kept)
		}
	}
}

func TestRoundsAreAddedUntilTheyAgreeAboutAFloor(t *testing.T) {
	systems := []*system{{name: "etcd", kind: kindEtcd}, {name: "kvd/1", kind: kindKvd}}
	columns := []column[float64]{{"range, per second", func(v float64) float64 { return v }, true}}
	for _, c := range []struct {
		ratios []float64
		clear  bool
	}{
		{[]float64{2, 2, 2}, true},
		{[]float64{0.5, 0.5, 0.5}, true},
		{[]float64{2, 2, 0.5}, false},
		{[]float64{0.5, 2, 0.5}, false},
		{[]float64{0.5, 2, 2, 2, 2}, true},
	} {
		var rounds []round
		for _, ratio := range c.ratios {
			rounds = append(rounds, round{{opsPerSecond: 1}, {opsPerSecond: ratio}})
		}
		took := [][]float64{slices.Repeat([]float64{1}, len(c.ratios)), c.ratios}
		if floorsClear(systems, cell{clients: 100}, rounds) != c.clear || columnFloorsClear(systems, took, columns) != c.clear {
			t.Errorf("%v: clear should be %v", c.ratios, c.clear)
		}
	}
}
