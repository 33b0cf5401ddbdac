package traffic

import (
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/tests/history"
)

const (
	// maxPlannedDelay is the longest that a planned operation, such as a split, may delay a
	// request.
	maxPlannedDelay = time.Second
	// Election is how long etcd's members may take to start an election: one to two seconds with
	// the default --election-timeout.
	Election = 2 * time.Second
	// maxReported limits how many violations are reported.
	maxReported = 5
)

// Strike records the time span of an unplanned fault, such as a member crash. Requests during that
// span may be delayed or fail.
type Strike struct {
	company     *Company
	begin, over time.Duration
}

// Strike records that a fault begins now.
func (c *Company) Strike() *Strike {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := &Strike{company: c, begin: c.now(), over: 1 << 62}
	c.mu.strikes = append(c.mu.strikes, s)
	return s
}

// Over sets the end of the fault to the given duration from now. The cluster must have recovered by
// then.
func (s *Strike) Over(after time.Duration) {
	s.company.mu.Lock()
	defer s.company.mu.Unlock()
	s.over = s.company.now() + after
}

// checkedFrom takes a request's start and end times, and returns the time from which the request's
// latency is counted. Normally it returns the start time. If the request overlaps an unplanned
// fault, such as a crash, it returns the time at which that fault ended.
func (c *Company) checkedFrom(from, to time.Duration) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	judged := from
	for _, s := range c.mu.strikes {
		if s.begin < to {
			judged = max(judged, s.over)
		}
	}
	return judged
}

// checkLatencies finds requests that failed or took more than a second outside of a fault, and
// records the longest waits in v.
func (c *Company) checkLatencies(v *Verdict) error {
	var errs []error
	for _, op := range c.Recorder.Operations() {
		call, end := time.Duration(op.Call), time.Duration(op.Return)
		from := c.checkedFrom(call, end)
		lateness := c.control.late(from, end)
		machine := min(delayFactor*lateness, end-from)
		wait := max(end-from, 0) - max(machine, 0)
		if end-from > v.Seen {
			v.Seen, v.Late, v.Slowest = end-from, lateness, fmt.Sprintf("%.80s…", op)
		}
		v.Longest = max(v.Longest, wait)
		switch {
		case from == call && op.Outcome != history.Succeeded && !isAnswer(op.Error):
			errs = append(errs, fmt.Errorf("a request failed, and nothing had happened that was not planned: %s", op))
		case wait > maxPlannedDelay:
			errs = append(errs, fmt.Errorf("a request waited for %v, of which the machine explains %v: %s",
				(end-from).Round(time.Millisecond), machine.Round(time.Millisecond), op))
		}
	}
	if n := len(errs); n > maxReported {
		errs = append(errs[:maxReported], fmt.Errorf("and %d more", n-maxReported))
	}
	return errors.Join(errs...)
}

// isAnswer reports whether an error is one that a healthy cluster may return: the requested
// revision is in the future or has been compacted.
func isAnswer(err string) bool {
	return err == rpctypes.ErrGRPCFutureRev.Error() || err == rpctypes.ErrGRPCCompacted.Error()
}
