package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"text/tabwriter"
	"time"
)

// A stage is a serial part of the request path: one goroutine or lock that all requests pass
// through. Its CPU time per request limits the throughput, however many cores the machine has.
type stage struct {
	name string
	// function matches the name of a function that appears in every stack trace of the stage.
	function *regexp.Regexp
	// each returns the number of goroutines that run the stage on one member, given the number of
	// other members.
	each func(others int) int
}

func one(int) int         { return 1 }
func forOthers(n int) int { return max(n, 1) }

// stages lists the serial stages of a put. A stack counts toward the first stage that matches it.
var stages = []stage{
	{"sequencer's answers (one in the cluster)", regexp.MustCompile(`placement/sequencer\.\(\*Sequencer\)`), one},
	{"revisions and proposals of all shards", regexp.MustCompile(`pipeline\.\(\*GroupCommitter\)`), one},
	{"raft steps of all shards (one for each 4 cores)", regexp.MustCompile(`stepWorkerMain$`), one},
	{"raft log: write and sync", regexp.MustCompile(`record\.\(\*LogWriter\)\.flushLoop$`), one},
	{"apply (all shards together, on up to 16 goroutines)", regexp.MustCompile(`applyWorkerMain$`), one},
	{"raft messages to one member", regexp.MustCompile(`transport\.\(\*Transport\)\.connectAndProcess$`), forOthers},
	{"writing to one member", regexp.MustCompile(`peer\.\(\*outgoing\)\.run$`), forOthers},
	{"raft messages from one member", regexp.MustCompile(`multiraft\.\(\*transport\)\.receive$`), forOthers},
	{"requests and answers from one member", regexp.MustCompile(`peer\.\(\*Mesh\)\.serveIncoming$`), forOthers},
}

// stageTimes returns the CPU time of each stage in a profile. It runs "go tool pprof", which is
// available because the benchmark also needs Go to build etcd.
func stageTimes(ctx context.Context, profile string) ([]time.Duration, error) {
	out, err := exec.CommandContext(ctx, "go", "tool", "pprof", "-traces", profile).Output()
	if err != nil {
		return nil, fmt.Errorf("reading %s: %w", profile, err)
	}
	return sumTraces(out)
}

// traceValue matches the first line of a stack in pprof's output, which has the sample's time and
// the innermost function. Label lines may precede it.
var traceValue = regexp.MustCompile(`^ *([0-9.]+(?:ns|us|µs|ms|s|m|h)) {3}(\S.*)$`)

// sumTraces sums the stacks of "go tool pprof -traces" by stage.
func sumTraces(traces []byte) ([]time.Duration, error) {
	sums := make([]time.Duration, len(stages))
	var value time.Duration
	at := len(stages)
	end := func() {
		if at < len(stages) {
			sums[at] += value
		}
		value, at = 0, len(stages)
	}
	lines := bufio.NewScanner(bytes.NewReader(traces))
	for lines.Scan() {
		line := lines.Text()
		if strings.HasPrefix(line, "---") {
			end()
			continue
		}
		if m := traceValue.FindStringSubmatch(line); m != nil {
			var err error
			if value, err = time.ParseDuration(m[1]); err != nil {
				return nil, fmt.Errorf("time of a stack: %w", err)
			}
			line = m[2]
		}
		if value == 0 {
			continue
		}
		for i := range stages[:at] {
			if stages[i].function.MatchString(strings.TrimSpace(line)) {
				at = i
				break
			}
		}
	}
	end()
	return sums, lines.Err()
}

// showStages prints each stage's CPU time per operation, on the member where that stage is busiest.
func showStages(ctx context.Context, what string, profiles []string, ops int64) error {
	if ops == 0 {
		return nil
	}
	most := make([]time.Duration, len(stages))
	for _, p := range profiles {
		times, err := stageTimes(ctx, p)
		if err != nil {
			return err
		}
		for i := range times {
			most[i] = max(most[i], times[i])
		}
	}
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	for i, s := range stages {
		each := float64(most[i].Nanoseconds()) / 1e3 / float64(ops) / float64(s.each(len(profiles)-1))
		fmt.Fprintf(w, "  %s\t%.2f us\n", s.name, each)
	}
	if err := w.Flush(); err != nil {
		return err
	}
	fmt.Printf("serial stages, CPU for each operation on the busiest member: %s\n%s", what, text.String())
	return nil
}
