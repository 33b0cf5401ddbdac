package main

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
)

// figure is one metric of etcd and of kvd, as medians over the same rounds.
type figure struct {
	Etcd float64 `json:"etcd"`
	Kvd  float64 `json:"kvd"`
}

func (f figure) ratio() float64 { return f.Kvd / f.Etcd }

// figures maps a name such as "kvd/8: put, 100 clients, per second" to its figure.
type figures map[string]figure

// add records a metric of etcd and kvd, rounded to four significant digits. It drops the metric if
// a value is NaN or infinite, for example after a division by zero, because JSON cannot represent
// such values.
func (all figures) add(system, metric string, etcd, kvd float64) {
	round := func(v float64) float64 {
		rounded, _ := strconv.ParseFloat(strconv.FormatFloat(v, 'g', 4, 64), 64)
		return rounded
	}
	if sum := etcd + kvd; !math.IsNaN(sum) && !math.IsInf(sum, 0) {
		all[system+": "+metric] = figure{round(etcd), round(kvd)}
	}
}

// addLines records the throughput, latency and CPU use, or the memory, of etcd and kvd in one
// benchmark case. It skips results in which requests failed.
func (all figures) addLines(lines []line) {
	at := slices.IndexFunc(lines, func(l line) bool { return l.system == kindEtcd })
	if at < 0 {
		return
	}
	etcd := lines[at]
	for _, l := range lines {
		if !strings.HasPrefix(l.system, kindKvd) || l.errors+etcd.errors > 0 {
			continue
		}
		if l.cell.memory {
			perMember := func(l line) float64 { return float64(l.rss) / float64(l.cell.members) / (1 << 20) }
			all.add(l.system, "memory, MiB", perMember(etcd), perMember(l))
			continue
		}
		name := fmt.Sprintf("%s, %d clients, ", l.cell.name(), l.cell.clients)
		all.add(l.system, name+"per second", etcd.opsPerSecond, l.opsPerSecond)
		all.add(l.system, name+"p50, ms", milliseconds(etcd.p50), milliseconds(l.p50))
		all.add(l.system, name+"p99, ms", milliseconds(etcd.p99), milliseconds(l.p99))
		all.add(l.system, name+"CPU, µs", float64(etcd.cpuPerOp)/float64(time.Microsecond), float64(l.cpuPerOp)/float64(time.Microsecond))
	}
}

// addRounds records the medians of a metric for etcd and for each kvd system. rounds[i] holds the
// samples of systems[i].
func (all figures) addRounds(metric string, systems []*system, rounds [][]float64) {
	etcd := slices.IndexFunc(systems, func(s *system) bool { return s.kind == kindEtcd })
	for i, s := range systems {
		if etcd >= 0 && s.kind == kindKvd {
			all.add(s.name, metric, median(slices.Clone(rounds[etcd])), median(slices.Clone(rounds[i])))
		}
	}
}

// addFigures records the median of each table column that has a ratio to etcd. took[i] holds the
// samples of systems[i].
func addFigures[S any](all figures, systems []*system, took [][]S, columns []column[S]) {
	for _, c := range columns {
		if !c.ratio {
			continue
		}
		rounds := make([][]float64, len(systems))
		for i := range systems {
			for _, sample := range took[i] {
				rounds[i] = append(rounds[i], c.value(sample))
			}
		}
		all.addRounds(c.name, systems, rounds)
	}
}

// higherIsBetter reports whether the named metric is a throughput. For all other metrics, such as
// time and memory, lower is better.
func higherIsBetter(name string) bool { return strings.HasSuffix(name, "per second") }
