package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/kvd-io/kvd/internal/base/suggest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// maxShown is the maximum number of problems that `kvctl status` prints. Operations in progress and
// scheduler decisions together get half as many lines. With -w json, nothing is omitted.
const maxShown = 12

// showCondition prints a one-screen summary of the cluster status, with problems first.
func showCondition(w io.Writer, s *kvdpb.StatusResponse) error {
	var out strings.Builder
	if len(s.Problems) == 0 {
		out.WriteString("The cluster is well.\n\n")
	} else {
		fmt.Fprintf(&out, "The cluster is NOT WELL.\n\n")
	}
	for i, p := range s.Problems {
		if i == maxShown {
			fmt.Fprintf(&out, "… and %d more: -w json shows all\n\n", len(s.Problems)-maxShown)
			break
		}
		fmt.Fprintf(&out, "! %s\n%s\n", oneLine(p.What), nextStep(p.Advice, p.Command))
	}
	for _, p := range s.Warnings {
		fmt.Fprintf(&out, "Warning: %s\n%s\n", oneLine(p.What), nextStep(p.Advice, p.Command))
	}
	columns := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
	showCluster(columns, s)
	_ = columns.Flush() // writing to a strings.Builder cannot fail
	out.WriteString("\n")
	showStates(columns, s)
	_ = columns.Flush()
	showZones(columns, s)
	_ = columns.Flush()
	_, err := io.WriteString(w, out.String())
	return err
}

// nextStep formats the "next:" advice for a problem, with the suggested command on a separate line.
func nextStep(advice, command string) string {
	if command == "" {
		return fmt.Sprintf("  next: %s\n", oneLine(advice))
	}
	return fmt.Sprintf("  next: %s:\n        %s\n", oneLine(advice), oneLine(command))
}

// showZones prints, for each zone, what would become unavailable if that zone failed. It prints
// nothing if the members have no zones.
func showZones(w io.Writer, s *kvdpb.StatusResponse) {
	if s.Zones == nil {
		return
	}
	fmt.Fprintln(w, "\nZONE\tMEMBERS\tITS LOSS WOULD STOP")
	for _, z := range s.Zones.Each {
		names := make([]string, len(z.MemberIds))
		for i, id := range z.MemberIds {
			names[i] = nameOf(s, id)
		}
		slices.Sort(names)
		stops := "nothing"
		switch {
		case z.StopsCluster:
			stops = "the whole cluster"
		case z.StopsShards > 0:
			stops = fmt.Sprintf("%d of %d shards", z.StopsShards, s.GetShards().GetTotal())
		}
		fmt.Fprintf(w, "%s\t%s\t%s\n", oneLine(z.Name), oneLine(strings.Join(names, ", ")), stops)
	}
	if s.Zones.Advice != "" {
		fmt.Fprint(w, nextStep(s.Zones.Advice, s.Zones.Command))
	}
}

func showCluster(w io.Writer, s *kvdpb.StatusResponse) {
	leader := "none"
	if s.LeaderMemberId != 0 {
		leader = oneLine(nameOf(s, s.LeaderMemberId))
	}
	fmt.Fprintf(w, "Leader\t%s; %d of %d voting members are up\n", leader, s.VotersUp, s.Voters)
	showTolerance(w, s)
	if s.Incarnation != 0 {
		fmt.Fprintf(w, "ID\tincarnation %016x\n", s.Incarnation)
	}
	fmt.Fprintf(w, "Level\t%d", s.Level)
	if s.HeldBack != "" {
		fmt.Fprintf(w, "; cannot be raised: %s", oneLine(s.HeldBack))
	}
	if s.StandbyFor != "" {
		fmt.Fprintf(w, "\nStandby\tof %s, which accepts the writes; see %s", oneLine(s.StandbyFor),
			oneLine(suggest.Cluster(s.Tenant).Command("migrate status")))
	}
	if from := s.HistoryFrom; from != nil {
		fmt.Fprintf(w, "\nPast\tfrom revision %d", from.Revision)
		if from.UnixMillis > 0 {
			fmt.Fprintf(w, " (%s)", showTime(time.UnixMilli(from.UnixMillis)))
		}
	}
	fmt.Fprintf(w, "\nShards\t%s\n", countShards(s.GetShards()))
	alarms := []string{}
	for _, a := range s.Alarms {
		alarms = append(alarms, fmt.Sprintf("%s of %s", strings.ReplaceAll(a.Type.String(), "_", ""), oneLine(nameOf(s, a.Member))))
	}
	if len(alarms) == 0 {
		alarms = []string{"none"}
	}
	fmt.Fprintf(w, "Alarms\t%s\n", strings.Join(alarms, ", "))
	showScheduler(w, s)
	showRow(w, "Copies", copyLines(s, 0))
}

func nameOf(s *kvdpb.StatusResponse, member uint64) string {
	for _, m := range s.Members {
		if m.MemberId == member {
			return memberName(m.Name, member)
		}
	}
	for _, r := range s.Removals {
		if r.MemberId == member {
			return memberName(r.Name, member)
		}
	}
	return memberName("", member)
}

// countShards formats the shard counts, omitting problem categories that are empty.
func countShards(c *kvdpb.ShardCounts) string {
	parts := []string{fmt.Sprintf("%d: %d serving", c.GetTotal(), c.GetServing())}
	for _, one := range []struct {
		n    uint32
		what string
	}{
		{c.GetLost(), "without a majority"}, {c.GetElecting(), "without an owner"}, {c.GetBlocked(), "blocked by a transaction"},
		{c.GetUnderReplicated(), "under-replicated"}, {c.GetChanging(), "changing"},
	} {
		if one.n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", one.n, one.what))
		}
	}
	return strings.Join(parts, ", ")
}

// showScheduler writes the operations in progress and the recent automatic decisions.
func showScheduler(w io.Writer, s *kvdpb.StatusResponse) {
	var lines []string
	for _, r := range s.Removals {
		lines = append(lines, fmt.Sprintf("removing %s, which still has %s and %s",
			oneLine(memberName(r.Name, r.MemberId)), many(r.Replicas, "shard replica"), many(r.Tenants, "tenant")))
	}
	for _, o := range s.Operations {
		lines = append(lines, fmt.Sprintf("shard %d: %s", o.Shard, oneLine(o.What)))
	}
	for _, d := range s.Decisions {
		lines = append(lines, fmt.Sprintf("%s ago: %s", showSpan(d.SecondsAgo), oneLine(d.What)))
	}
	if len(lines) == 0 {
		lines = []string{"idle"}
	}
	showRow(w, "Doing", lines)
}

// showRow writes a titled row of several lines, or nothing if there are no lines.
func showRow(w io.Writer, title string, lines []string) {
	for _, line := range firstLines(lines) {
		fmt.Fprintf(w, "%s\t%s\n", title, line)
		title = ""
	}
}

// firstLines replaces all but the first few lines with a count.
func firstLines(lines []string) []string {
	const n = maxShown / 2
	if len(lines) <= n {
		return lines
	}
	return append(lines[:n:n], fmt.Sprintf("… and %d more", len(lines)-n))
}

func showStates(w io.Writer, s *kvdpb.StatusResponse) {
	fmt.Fprintln(w, "MEMBER\tSTATE\tVERSION\tOWNS\tREPLICAS\tSTORE\tDISK FREE\tCERTIFICATES")
	for _, m := range s.Members {
		state := "down"
		switch {
		case m.Up:
			state = "up"
		case m.Name == "":
			state = "never started"
		}
		if m.Seconds >= 0 {
			state += " " + showSpan(m.Seconds)
		}
		switch {
		case m.MemberId == s.LeaderMemberId:
			state += ", leader"
		case m.Learner:
			state += ", learner"
		}
		version, store := m.Version, "?"
		switch {
		case version != "":
		case m.OlderRelease:
			version = "older"
		default:
			version = "?"
		}
		if m.Report != nil {
			store = showSize(m.Report.StoreBytes)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%d\t%s\t%s\t%s\n", oneLine(memberName(m.Name, m.MemberId)), state, oneLine(version), m.Owned, m.Replicas,
			store, showDisks(m.Report), showCertificates(m.Report))
	}
}

// showDisks formats the free space of the fullest disk.
func showDisks(r *kvdpb.MemberReport) string {
	var least *kvdpb.DiskRoom
	for _, d := range r.GetDisks() {
		if least == nil || d.Free < least.Free {
			least = d
		}
	}
	if least == nil || least.Total <= 0 {
		return "?"
	}
	return fmt.Sprintf("%s (%d%%)", showSize(least.Free), 100*least.Free/least.Total)
}

// showCertificates formats the time until the first certificate expires.
func showCertificates(r *kvdpb.MemberReport) string {
	if r == nil {
		return "?"
	}
	if len(r.Certificates) == 0 {
		return "none"
	}
	least := r.Certificates[0]
	for _, c := range r.Certificates {
		if c.Error != "" {
			return "unreadable"
		}
		if c.LeftSeconds < least.LeftSeconds {
			least = c
		}
	}
	if least.LeftSeconds <= 0 {
		return "ended"
	}
	return showSpan(least.LeftSeconds) + " left"
}

// showSpan formats a duration in the largest unit that gives a value of at least 2.
func showSpan(seconds int64) string {
	d := time.Duration(seconds) * time.Second
	for _, unit := range []struct {
		size time.Duration
		name string
	}{{24 * time.Hour, "days"}, {time.Hour, "h"}, {time.Minute, "min"}} {
		if d >= 2*unit.size {
			return fmt.Sprintf("%d %s", d/unit.size, unit.name)
		}
	}
	return fmt.Sprintf("%d s", seconds)
}
