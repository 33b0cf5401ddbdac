package main

import (
	"cmp"
	"fmt"
	"slices"
)

// Floors are the performance limits that -gate enforces. Each is a ratio to etcd, and is looser
// than the result in docs/performance.md to allow for noise.

// sizeFloors are the lowest throughputs of puts by value size, where they differ from etcd's.
var sizeFloors = map[string]float64{"12 kB": 1.1, "1.4 MB": 0.95}

// crossShardFloors are the highest p50 ratios of a single client's cross-shard transactions.
var crossShardFloors = map[string]float64{"txn-far2": 2.2, "txn-far8": 2.8}

// memoryFloors are the highest memory ratios in the memory cell, by system.
var memoryFloors = map[string]float64{"kvd/8": 2.3, "kvd/64": 4.3}

// timeFloors are the highest ratios of elapsed or CPU time, by the name of the column.
var timeFloors = map[string]float64{
	"keys-only, ms": 1.5, "count, ms": 1, "compare, ms": 1, "delete, ms": 1.2, "snapshot save, s": 1.4, "cores for 1,000 nodes": 1,
}

// rateFloors are the lowest ratios of requests per second, by the name of the column.
var rateFloors = map[string]float64{
	"put, per second": 1.2, "txn-put, per second": 1.5, "txn-mixed, per second": 1, "put, many keys, per second": 1, "range, per second": 1,
	"stm, per second": evenFloor, "lease-keepalive, per second": evenFloor, "watch, per second": evenFloor,
}

const (
	// putFloor is the lowest throughput ratio of puts from 100 clients on three members. In the
	// cloud profile, it is cloudPutFloor.
	putFloor      = 1.5
	cloudPutFloor = 1.2
	// evenFloor is for throughputs that are about equal to etcd's.
	evenFloor = 0.85
	// noFloor marks a cell that is measured only for docs/performance.md.
	noFloor = -1
)

// hasFloors reports whether a system's speed is enforced.
func hasFloors(system string) bool { return system == "kvd/1" || system == "kvd/8" }

// floor reports whether a result line has a floor, and whether it meets that floor. Unless a table
// above says otherwise, kvd must match etcd's throughput with 100 clients or more, and etcd's p50
// with one client.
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

// missedFloors describes each column of a table in which kvd misses its floor.
func missedFloors[S any](systems []*system, took [][]S, columns []column[S]) (missed []string) {
	etcd := slices.IndexFunc(systems, func(s *system) bool { return s.kind == kindEtcd })
	for i, s := range systems {
		for _, c := range columns {
			most, least := timeFloors[c.name], rateFloors[c.name]
			if most+least == 0 || etcd < 0 || !hasFloors(s.name) {
				continue
			}
			if ratio := c.medianRatio(took[i], took[etcd]); ratio < least || most > 0 && ratio > most {
				missed = append(missed, fmt.Sprintf("%s MISSED its floor in %q: %.2f x etcd, and the limit is %.2f", s.name, c.name, ratio, most+least))
			}
		}
	}
	return missed
}

// addTable prints a table, keeps it for the Markdown file and the figures, and checks its floors.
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
