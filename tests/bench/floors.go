package main

import (
	"cmp"
	"fmt"
	"slices"
)

// This file defines the performance thresholds (floors) that kvd must meet when the benchmark runs
// with -gate. Each threshold is a ratio of kvd's result to etcd's. To allow for noise, it is less
// strict than the published result in docs/performance.md.

// sizeFloors maps a value size to the minimum ratio of kvd's put throughput to etcd's. For sizes
// that are not listed, the minimum is 1.
var sizeFloors = map[string]float64{"12 kB": 1.1, "1.4 MB": 0.95}

// crossShardFloors holds the maximum ratio of kvd's median latency to etcd's, for cross-shard
// transactions from a single client.
var crossShardFloors = map[string]float64{"txn-far2": 2.2, "txn-far8": 2.8}

// memoryFloors holds the maximum ratio of kvd's memory use to etcd's in the memory benchmark.
// "kvd/8" means kvd with 8 shards.
var memoryFloors = map[string]float64{"kvd/8": 2.3, "kvd/64": 4.3}

// timeFloors holds the maximum ratio of kvd's elapsed or CPU time to etcd's, by the name of the
// result column.
var timeFloors = map[string]float64{
	"keys-only, ms": 1.5, "count, ms": 1, "compare, ms": 1, "delete, ms": 1.2, "snapshot save, s": 1.4, "cores for 1,000 nodes": 1,
}

// rateFloors holds the minimum ratio of kvd's requests per second to etcd's, by the name of the
// result column.
var rateFloors = map[string]float64{
	"put, per second": 1.2, "txn-put, per second": 1.5, "txn-mixed, per second": 1, "put, many keys, per second": 1, "range, per second": 1,
	"stm, per second": evenFloor, "lease-keepalive, per second": evenFloor, "watch, per second": evenFloor,
}

const (
	// putFloor is the minimum ratio of kvd's put throughput to etcd's, with 100 clients and three
	// members. cloudPutFloor replaces it under the delays of -cloud.
	putFloor      = 1.5
	cloudPutFloor = 1.2
	// evenFloor is the minimum throughput ratio for benchmarks in which kvd is about as fast as
	// etcd.
	evenFloor = 0.85
	// noFloor marks a benchmark that has no performance threshold, and is measured only for
	// docs/performance.md.
	noFloor = -1
)

// hasFloors reports whether speed thresholds apply to the named system. They apply only to kvd with
// 1 or 8 shards.
func hasFloors(system string) bool { return system == "kvd/1" || system == "kvd/8" }

// floor reports whether a result has a performance threshold, and whether the result meets it. By
// default, kvd must match etcd's throughput with 100 clients or more, and etcd's median latency
// with one client. memoryFloors, sizeFloors and crossShardFloors define the exceptions.
func (l line) floor() (checked, kept bool) {
	if limit, ok := memoryFloors[l.system]; l.cell.memory {
		return ok && l.rssToEtcd > 0, l.rssToEtcd <= limit
	}
	if !hasFloors(l.system) || l.toEtcd == 0 || l.cell.floor == noFloor {
		return false, false
	}
	if limit, ok := sizeFloors[l.cell.size]; ok {
		return true, l.toEtcd >= limit
	}
	switch limit, crosses := crossShardFloors[l.cell.op]; {
	case l.cell.clients == 1 && crosses && l.system != "kvd/1":
		return true, l.p50ToEtcd <= limit
	case l.cell.clients == 1:
		return true, l.p50ToEtcd <= 1
	case l.cell.clients >= 100:
		return true, l.toEtcd >= cmp.Or(l.cell.floor, 1)
	}
	return false, false
}

// floorsClear reports whether the rounds clearly keep or miss each floor of a benchmark case.
func floorsClear(systems []*system, c cell, rounds []round) bool {
	votes := tally{}
	for i := range rounds {
		for _, l := range summarize(systems, c, rounds[i:i+1]) {
			if checked, kept := l.floor(); checked {
				votes.add(l.system, kept)
			}
		}
	}
	return votes.clear()
}

// columnFloorsClear is like floorsClear, for the columns of a table.
func columnFloorsClear[S any](systems []*system, took [][]S, columns []column[S]) bool {
	votes := tally{}
	for n := range took[0] {
		round := make([][]S, len(took))
		for i := range took {
			round[i] = took[i][n : n+1]
		}
		eachFloor(systems, round, columns, func(system, column string, _, _ float64, kept bool) {
			votes.add(system+column, kept)
		})
	}
	return votes.clear()
}

// missedFloors returns a message for each table column in which kvd misses its performance
// threshold.
func missedFloors[S any](systems []*system, took [][]S, columns []column[S]) (missed []string) {
	eachFloor(systems, took, columns, func(system, column string, ratio, limit float64, kept bool) {
		if !kept {
			missed = append(missed, fmt.Sprintf("%s MISSED its floor in %q: %.2f x etcd, and the limit is %.2f", system, column, ratio, limit))
		}
	})
	return missed
}

// eachFloor calls check for each system and table column that has a performance threshold.
func eachFloor[S any](systems []*system, took [][]S, columns []column[S], check func(system, column string, ratio, limit float64, kept bool)) {
	etcd := slices.IndexFunc(systems, func(s *system) bool { return s.kind == kindEtcd })
	for i, s := range systems {
		for _, c := range columns {
			most, least := timeFloors[c.name], rateFloors[c.name]
			if most+least == 0 || etcd < 0 || !hasFloors(s.name) {
				continue
			}
			ratio := c.medianRatio(took[i], took[etcd])
			check(s.name, c.name, ratio, most+least, ratio >= least && (most == 0 || ratio <= most))
		}
	}
}

// addTable prints a result table and checks it against the performance thresholds. It also keeps
// the table for the Markdown report, and its values for the published results.
func addTable[S any](r *report, title string, systems []*system, took [][]S, columns []column[S]) {
	text := title + "\n\n" + table(systems, took, columns)
	fmt.Fprintln(r.out, text)
	r.more = append(r.more, text)
	addFigures(r.figures, systems, took, columns)
	for _, note := range missedFloors(systems, took, columns) {
		fmt.Fprintln(r.out, note)
		r.notes, r.missed = append(r.notes, note), append(r.missed, note)
	}
}
