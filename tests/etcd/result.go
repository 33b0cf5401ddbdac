package main

import (
	"fmt"
	"regexp"
	"strings"
)

// event is one line of the JSON output of go tool test2json.
type event struct {
	Action, Test, Output string
}

// result is the outcome of one test, including all its subtests.
type result struct {
	ended bool
	// skipped is set if the test skipped itself, and also does so when run against etcd.
	skipped bool
	// fault describes why the test failed. It is empty if the test passed.
	fault string
	lines []string
	// last holds the last output line of the test and of each subtest. After a skip, that line is
	// the reason.
	last map[string]string
}

// skippedOnEtcd matches the tests in etcd's suite that are only placeholders. They always skip
// themselves, even when run against etcd.
var skippedOnEtcd = regexp.MustCompile(`^Test(Downgrade|MoveLeader|Snapshot)With(No|Invalid|Root|User)Auth$`)

// maxLines limits how many lines of a test's output are kept in memory. The log file has the full
// output.
const maxLines = 400

// etcdSkips lists the skip messages that are acceptable, because the same subtests are also skipped
// when run against etcd.
var etcdSkips = []string{"Skipping test for single-member cluster", "options not supported by RangeStream"}

// take updates the result of the test that the event belongs to.
func take(results map[string]*result, e *event) {
	if e.Test == "" {
		return
	}
	name, _, part := strings.Cut(e.Test, "/")
	r := results[name]
	if r == nil {
		r = &result{last: map[string]string{}}
		results[name] = r
	}
	switch e.Action {
	case "output":
		r.lines = append(r.lines, e.Output)
		if len(r.lines) > maxLines {
			r.lines = r.lines[len(r.lines)-maxLines:]
		}
		if !strings.HasPrefix(strings.TrimSpace(e.Output), "---") {
			r.last[e.Test] = strings.TrimSpace(e.Output)
		}
	case "skip":
		if !part && skippedOnEtcd.MatchString(name) {
			r.ended, r.skipped = true, true
			return
		}
		if why := r.last[e.Test]; !skipsOnEtcd(why) && r.fault == "" {
			r.fault = fmt.Sprintf("skips itself: %q", why)
		}
		r.ended = r.ended || !part
	case "fail":
		if !part {
			r.ended, r.fault = true, "fails"
		}
	case "pass":
		r.ended = r.ended || !part
	}
}

func skipsOnEtcd(why string) bool {
	for _, known := range etcdSkips {
		if strings.Contains(why, known) {
			return true
		}
	}
	return false
}

func (r *result) passed() bool { return r.ended && r.fault == "" }

func (r *result) failed() bool { return !r.passed() && !r.skipped }

// verdict returns a short description of the test's outcome.
func (r *result) verdict() string {
	switch {
	case r.skipped:
		return "skipped, as on etcd"
	case r.failed():
		return r.fault
	}
	return "ok"
}

func (r *result) output() string { return strings.Join(r.lines, "") }
