package main

import (
	"io"
	"testing"
)

func TestGateFailsAboveATimeFloor(t *testing.T) {
	systems := []*system{{name: "etcd", kind: kindEtcd}, {name: "kvd/1", kind: kindKvd}}
	columns := []column[float64]{{"keys-only, ms", func(v float64) float64 { return v }, true}}
	for kvd, want := range map[float64]bool{9: true, 11: false} {
		r := &report{out: io.Discard}
		addTable(r, "", systems, [][]float64{{10}, {kvd}}, columns)
		if got := r.floorKept(); got != want {
			t.Errorf("%v ms against 10 ms: kept is %v", kvd, got)
		}
	}
}
