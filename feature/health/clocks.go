package health

import (
	"fmt"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// maxClockSkew is how far the wall clocks of two members may differ before the status reports it.
// Each member reads its clock when it makes its status report, so even synchronized clocks can
// appear to differ by up to gatherTimeout.
const maxClockSkew = time.Minute

// clocks reports the members whose wall clock differs from that of most members.
func (j *problemFinder) clocks() {
	var known []*kvdpb.MemberStatus
	for _, m := range j.s.Members {
		if m.Report.GetClockUnixMillis() != 0 {
			known = append(known, m)
		}
	}
	// ahead returns how far a's clock is ahead of b's. It uses milliseconds, because a large skew
	// could overflow a Duration.
	ahead := func(a, b *kvdpb.MemberStatus) int64 { return a.Report.ClockUnixMillis - b.Report.ClockUnixMillis }
	agree := func(a, b *kvdpb.MemberStatus) bool {
		return max(ahead(a, b), ahead(b, a)) < maxClockSkew.Milliseconds()
	}
	var reference *kvdpb.MemberStatus
	most := 0
	for _, a := range known {
		n := 0
		for _, b := range known {
			if agree(a, b) {
				n++
			}
		}
		if n > most || n == most && a.MemberId == j.s.LeaderMemberId {
			reference, most = a, n
		}
	}
	for _, m := range known {
		if agree(m, reference) {
			continue
		}
		millis, direction := ahead(m, reference), "ahead of"
		if millis < 0 {
			millis, direction = -millis, "behind"
		}
		// If no majority of the clocks agrees, it is unknown which clock is wrong.
		other, where := "the clocks of most members", "that member's host"
		if 2*most <= len(known) {
			other, where = "the clock of "+j.name(reference.MemberId), "both hosts"
		}
		j.found(&kvdpb.Problem{
			Kind: kvdpb.Problem_CLOCK_SKEW, MemberId: m.MemberId,
			What: fmt.Sprintf("the clock of %s is %s %s %s: "+
				"certificates, JWT tokens and the timestamps of history and backups depend on it",
				j.name(m.MemberId), span(roundSkew(millis)), direction, other),
			Advice:  "synchronize the clock with NTP; to check the time, run this on " + where,
			Command: "date -u",
		})
	}
}

// roundSkew converts a clock skew to seconds and rounds it to the nearest 10, so that the delay of
// a report does not make a skew of 5 minutes display as 4 minutes.
func roundSkew(millis int64) int64 { return (millis + 5000) / 10_000 * 10 }
