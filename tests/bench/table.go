package main

import (
	"fmt"
	"slices"
	"strings"
)

// column is one metric in a table that has one row per system.
type column[S any] struct {
	name  string
	value func(S) float64
	// If ratio is set, the table gets an additional column with this metric's ratio to etcd.
	ratio bool
}

// medianRatio compares two systems in this column's metric. It divides each sample of the first
// system by the base system's sample from the same measurement round, and returns the median of
// these ratios.
func (c column[S]) medianRatio(rounds, base []S) float64 {
	var ratios []float64
	for n, sample := range rounds {
		ratios = append(ratios, c.value(sample)/c.value(base[n]))
	}
	return median(ratios)
}

// table renders a Markdown table with one row per system. For each metric, it shows the median of
// the system's samples, and optionally the median ratio to etcd's samples. took[i] holds the
// samples of systems[i].
func table[S any](systems []*system, took [][]S, columns []column[S]) string {
	etcd := slices.IndexFunc(systems, func(s *system) bool { return s.kind == kindEtcd })
	var b strings.Builder
	b.WriteString("| system |")
	rule := "\n| --- |"
	for _, c := range columns {
		fmt.Fprintf(&b, " %s |", c.name)
		rule += " ---: |"
		if c.ratio {
			b.WriteString(" x etcd |")
			rule += " ---: |"
		}
	}
	b.WriteString(rule + "\n")
	for i, s := range systems {
		fmt.Fprintf(&b, "| %s |", s.name)
		for _, c := range columns {
			var values []float64
			for _, sample := range took[i] {
				values = append(values, c.value(sample))
			}
			fmt.Fprintf(&b, " %.2f |", median(values))
			switch {
			case c.ratio && etcd >= 0:
				fmt.Fprintf(&b, " %.2f |", c.medianRatio(took[i], took[etcd]))
			case c.ratio:
				b.WriteString(" - |")
			}
		}
		b.WriteString("\n")
	}
	return b.String()
}
