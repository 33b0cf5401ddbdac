package main

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"
)

const (
	// never is the outage of requests that were still failing at the end of a run.
	never = time.Duration(math.MaxInt64)
	// maxOutage is the longest outage that is allowed with the default timeouts.
	maxOutage = 5 * time.Second
	// resolution is the difference below which two outages count as equal. Each end of an outage is
	// known only to within one probeInterval.
	resolution = 2 * probeInterval

	tableBegin, tableEnd = "<!--failures-->\n", "<!--/failures-->\n"
)

// outages holds the results of one system in one cell.
type outages struct {
	// runs has, for each kind of request and each run, the longest outage at any healthy member.
	runs       map[string][]time.Duration
	lostLeases int
}

func (o *outages) add(more *outages) {
	if o.runs == nil {
		o.runs = map[string][]time.Duration{}
	}
	for kind, runs := range more.runs {
		o.runs[kind] = append(o.runs[kind], runs...)
	}
	o.lostLeases += more.lostLeases
}

func (o *outages) median(kind string) time.Duration {
	return slices.Sorted(slices.Values(o.runs[kind]))[len(o.runs[kind])/2]
}

// slowest returns the kind of request with the longest median outage.
func (o *outages) slowest() string {
	return slices.MaxFunc(requestKinds, func(a, b string) int { return cmp.Compare(o.median(a), o.median(b)) })
}

func seconds(d time.Duration) string {
	if d == never {
		return "no recovery"
	}
	return fmt.Sprintf("%.1f s", d.Seconds())
}

// printOutages prints the median outage of every kind of request.
func printOutages(cells []cell) {
	columns := []any{"Members", "Failure", "Target", "System"}
	for _, kind := range requestKinds {
		columns = append(columns, kind)
	}
	header(append(columns, "Leases lost")...)
	for _, c := range cells {
		for i, o := range []*outages{c.kvd, c.etcd} {
			if o == nil {
				continue
			}
			values := []any{c.members, c.failure.name, c.target, []string{"kvd", "etcd"}[i]}
			for _, kind := range requestKinds {
				values = append(values, seconds(o.median(kind)))
			}
			row(append(values, o.lostLeases)...)
		}
	}
	fmt.Println()
}

// checkOutages compares kvd's results with the goals. Every run must stay within maxOutage. etcd is
// compared by the median, because its election timeouts are random.
func checkOutages(cells []cell) error {
	var long, lost, slower []string
	compared := false
	for _, c := range cells {
		if c.kvd.lostLeases > 0 {
			lost = append(lost, fmt.Sprintf("\n       %v: %d leases", c, c.kvd.lostLeases))
		}
		compared = compared || c.etcd != nil
		for _, kind := range requestKinds {
			if worst := slices.Max(c.kvd.runs[kind]); worst > maxOutage {
				long = append(long, fmt.Sprintf("\n       %v: %s, %s", c, kind, seconds(worst)))
			}
			if own := c.kvd.median(kind); c.etcd != nil && own-resolution > c.etcd.median(kind) {
				slower = append(slower, fmt.Sprintf("\n       %v: %s, %s (etcd: %s)", c, kind, seconds(own), seconds(c.etcd.median(kind))))
			}
		}
	}
	met := errors.Join(check(long == nil, "no request fails for more than %v%s", maxOutage, strings.Join(long, "")),
		check(lost == nil, "no lease of %d s is lost%s", heldTTL, strings.Join(lost, "")))
	if compared {
		met = errors.Join(met, check(slower == nil, "no request fails for longer than in etcd%s", strings.Join(slower, "")))
	}
	if met != nil {
		return errors.New("a goal is not met")
	}
	return nil
}

// failureTable returns the manual's table. Every cell must have results for etcd.
func failureTable(cells []cell, runs int) string {
	var b strings.Builder
	fmt.Fprintf(&b, "Runs per cell: %d, on %d cores. Times are the median of the runs, and lost leases are their sum.\n\n", runs, runtime.NumCPU())
	b.WriteString("| Failure | Target | Members | Puts, kvd | Puts, etcd | Slowest request, kvd | Slowest request, etcd " +
		"| Leases lost, kvd | Leases lost, etcd |\n|---|---|--:|--:|--:|--:|--:|--:|--:|\n")
	for _, c := range cells {
		fmt.Fprintf(&b, "| %s | %s | %d | %s | %s | %s | %s | %d | %d |\n", c.failure.description, c.target, c.members,
			seconds(c.kvd.median("put")), seconds(c.etcd.median("put")),
			seconds(c.kvd.median(c.kvd.slowest())), seconds(c.etcd.median(c.etcd.slowest())), c.kvd.lostLeases, c.etcd.lostLeases)
	}
	return b.String()
}

func replaceFailureTable(page, table string) (string, error) {
	before, rest, _ := strings.Cut(page, tableBegin)
	_, after, found := strings.Cut(rest, tableEnd)
	if !found {
		return "", fmt.Errorf("the page lacks the lines %q and %q around the table", tableBegin, tableEnd)
	}
	return before + tableBegin + table + tableEnd + after, nil
}

func writeFailureTable(path string, cells []cell, runs int) error {
	old, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	page, err := replaceFailureTable(string(old), failureTable(cells, runs))
	if err != nil {
		return err
	}
	return os.WriteFile(path, []byte(page), 0o644)
}
