package main

import (
	"bytes"
	"fmt"
	"strings"
	"time"

	"github.com/kvd-io/kvd/tests/sim"
)

func lines(all []string) string { return strings.Join(all, "\n") }

// page returns the contents of the results' README.md.
func (rep *report) page() []byte {
	var b bytes.Buffer
	say := func(format string, args ...any) { fmt.Fprintf(&b, format+"\n", args...) }
	say("# Scheduler simulation")
	say("")
	say("`make sim` generates this page and its plots with seed %d; do not edit it. The output is deterministic. It runs", rep.seed)
	say("kvd's decision logic in virtual time, with more members and shards than one machine can run. The production code")
	say("makes the decisions (the scheduler and the sequencer), and `clusterstate.State` applies")
	say("them. Members, copies, elections and load are [simulated](../doc.go). The command fails if a run misses")
	say("a bound in its table. Short versions of all runs are tests: `go test ./tests/sim`.")
	for _, r := range rep.results {
		rep.scenario(say, r)
	}
	rep.costs(say)
	rep.sequencing(say)
	return b.Bytes()
}

func (rep *report) scenario(say func(string, ...any), r sim.Result) {
	say("\n## %s\n", r.Title)
	say("%s\n", r.Story)
	say("| Measurement | Result | Bound |")
	say("|---|---|---|")
	for _, c := range r.Claims {
		bound := c.Bound
		if !c.Holds {
			bound += ", **missed**"
		}
		say("| %s | %s | %s |", c.What, c.Got, bound)
	}
	say("")
	for _, c := range rep.charts() {
		if strings.HasPrefix(c.file, r.Name+"-") {
			say("![%s](%s)", c.title, c.file)
		}
	}
}

func (rep *report) costs(say func(string, ...any)) {
	say("\n## Cost per member\n")
	say("*State* is the cluster state, which every member stores. *Entries* counts the placement group's log entries over the whole run.")
	say("*Report* is the size of the largest load report that a member sends to the leader every 5 seconds.\n")
	say("| run | members | shards | most replicas per member | state, MiB | time | entries | entry size, MiB | " +
		"report, KiB | copied, GiB | splits | moves | repairs | removals | transfers | elections |")
	say("|---|---|---|---|---|---|---|---|---|---|---|---|---|---|---|---|")
	for _, r := range rep.results {
		last, c, n := r.Last(), r.Cost, r.Counts
		say("| %s | %d | %d | %d | %.1f | %v | %d | %.2f | %.1f | %.0f | %d | %d | %d | %d | %d | %d |",
			r.Name, last.Members, last.Shards, c.ReplicasMost, mebi(c.StateBytes),
			r.Until, c.Entries, mebi(c.EntryBytes), float64(c.ReportBytes)/1024, n.Copied/(1<<30),
			n.Splits, n.Moves, n.Repairs, n.Removals, n.Transfers, n.Elections)
	}
}

func mebi(n int) float64 { return float64(n) / (1 << 20) }

func (rep *report) sequencing(say func(string, ...any)) {
	if len(rep.steps) == 0 {
		return
	}
	say("\n## The sequencer\n")
	say("%d members query the sequencer, including its own. Each batches its requests into one message at a time. Half of the requests", sim.SequencerMembers)
	say("allocate a revision, and half read the current one. A message takes 0.25 ms each way, a ReadIndex 1 ms, and a placement log entry")
	say("3 ms. The sequencer remembers its last response to %d members. *Wait* is the request latency. *Skipped* is the most revisions that a", rep.remembers)
	say("crash would have skipped after the step's first second. The last column converts that to seconds at the step's rate.\n")
	say("| requests/s | messages/s per member | requests per message | bytes per round trip | window entries/s " +
		"| parked | wait p50 | p99 | longest | skipped | skipped, seconds |")
	say("|---|---|---|---|---|---|---|---|---|---|---|")
	for _, s := range rep.steps {
		used := "-"
		if s.Rate > 0 {
			used = fmt.Sprintf("%.2f", s.SkippedTime)
		}
		say("| %.0f | %.1f | %.1f | %.0f | %.1f | %.2f %% | %v | %v | %v | %d | %s |",
			s.Rate, s.Messages, s.Wishes, s.Bytes, s.Windows, 100*s.Parked,
			round(s.P50), round(s.P99), round(s.Max), s.Skipped, used)
	}
	say("\n![%s](%s)", rep.window().title, rep.window().file)
}

func round(d time.Duration) time.Duration { return d.Round(10 * time.Microsecond) }
