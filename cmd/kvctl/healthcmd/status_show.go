package healthcmd

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/feature/health"
	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// maxShown is the maximum number of problems that `kvctl status` prints. Operations in progress and
// scheduler decisions together get half as many lines. With -w json, nothing is omitted.
const maxShown = 12

// showStatus prints a one-screen summary of the cluster status, with problems first.
func showStatus(w io.Writer, s *kvdpb.StatusResponse) error {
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
		fmt.Fprintf(&out, "! %s\n%s\n", output.OneLine(p.What), nextStep(p.Advice, p.Command))
	}
	for _, p := range s.Warnings {
		fmt.Fprintf(&out, "Warning: %s\n%s\n", output.OneLine(p.What), nextStep(p.Advice, p.Command))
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
		return fmt.Sprintf("  next: %s\n", output.OneLine(advice))
	}
	return fmt.Sprintf("  next: %s:\n        %s\n", output.OneLine(advice), output.OneLine(command))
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
		fmt.Fprintf(w, "%s\t%s\t%s\n", output.OneLine(z.Name), output.OneLine(strings.Join(names, ", ")), stops)
	}
	if s.Zones.Advice != "" {
		fmt.Fprint(w, nextStep(s.Zones.Advice, s.Zones.Command))
	}
}

func showCluster(w io.Writer, s *kvdpb.StatusResponse) {
	leader := "none"
	if s.LeaderMemberId != 0 {
		leader = output.OneLine(nameOf(s, s.LeaderMemberId))
	}
	fmt.Fprintf(w, "Leader\t%s; %d of %d voting members are up\n", leader, s.VotersUp, s.Voters)
	showTolerance(w, s)
	if c := s.Capacity; c != nil {
		fmt.Fprintf(w, "Space\t%s stored; about %s more fits\n", output.FormatSize(c.StoredBytes), output.FormatSize(c.FreeBytes))
	}
	if s.Incarnation != 0 {
		fmt.Fprintf(w, "ID\tincarnation %016x\n", s.Incarnation)
	}
	fmt.Fprintf(w, "Level\t%d", s.Level)
	if s.HeldBack != "" {
		fmt.Fprintf(w, "; cannot be raised: %s", output.OneLine(s.HeldBack))
	}
	if s.Standby != nil {
		fmt.Fprintf(w, "\nStandby\tof %s, which accepts the writes\n%s", output.OneLine(s.StandbyFor), strings.Join(output.StandbyLines(s.Standby), "\n"))
	} else if s.StandbyFor != "" {
		fmt.Fprintf(w, "\nStandby\tof %s, which accepts the writes; see %s", output.OneLine(s.StandbyFor),
			output.OneLine(textutil.CommandTarget(s.Tenant).Command("migrate status")))
	}
	if from := s.HistoryFrom; from != nil {
		fmt.Fprintf(w, "\nHistory\tfrom revision %d", from.Revision)
		if from.UnixMillis > 0 {
			fmt.Fprintf(w, " (%s)", output.FormatTime(time.UnixMilli(from.UnixMillis)))
		}
	}
	fmt.Fprintf(w, "\nShards\t%s\n", countShards(s.GetShards()))
	alarms := []string{}
	for _, a := range s.Alarms {
		alarms = append(alarms, fmt.Sprintf("%s of %s", strings.ReplaceAll(a.Type.String(), "_", ""), output.OneLine(nameOf(s, a.Member))))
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
			return output.MemberName(m.Name, member)
		}
	}
	for _, r := range s.Removals {
		if r.MemberId == member {
			return output.MemberName(r.Name, member)
		}
	}
	return output.MemberName("", member)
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

// showScheduler writes the operations in progress, the recent decisions and the bottlenecks.
func showScheduler(w io.Writer, s *kvdpb.StatusResponse) {
	var lines []string
	for _, r := range s.Removals {
		lines = append(lines, fmt.Sprintf("removing %s, which still has %s and %s",
			output.MemberName(r.Name, r.MemberId), output.FormatCount(r.Replicas, "shard replica"), output.FormatCount(r.Tenants, "tenant")))
	}
	for _, o := range s.Operations {
		lines = append(lines, fmt.Sprintf("shard %d: %s", o.Shard, output.OneLine(o.What)))
	}
	for _, d := range s.Decisions {
		lines = append(lines, fmt.Sprintf("%s ago: %s", output.FormatSeconds(d.SecondsAgo), output.OneLine(d.What)))
	}
	if len(lines) == 0 {
		lines = []string{"idle"}
	}
	showRow(w, "Doing", lines)
	lines = nil
	for _, b := range s.Bottlenecks {
		lines = append(lines, output.OneLine(b))
	}
	showRow(w, "Bottleneck", lines)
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
	byName := func(a, b *kvdpb.MemberStatus) int { return strings.Compare(a.Name, b.Name) }
	for _, m := range slices.SortedStableFunc(slices.Values(health.AllMembers(s)), byName) {
		state := "down"
		switch {
		case m.Up:
			state = "up"
		case m.Name == "":
			state = "never started"
		}
		if m.Seconds >= 0 {
			state += " " + output.FormatSeconds(m.Seconds)
		}
		switch {
		case m.MemberId == s.LeaderMemberId:
			state += ", leader"
		case m.Learner:
			state += ", learner"
		}
		if !slices.Contains(s.Members, m) {
			state += ", being removed"
		}
		version, store := cmp.Or(m.Version, "?"), "?"
		if m.Report != nil {
			store = output.FormatSize(m.Report.StoreBytes + m.TenantBytes)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%d\t%s\t%s\t%s\n",
			output.MemberName(m.Name, m.MemberId), state, output.OneLine(version), m.Owned, m.Replicas,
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
	return fmt.Sprintf("%s (%d%%)", output.FormatSize(least.Free), 100*least.Free/least.Total)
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
	return output.FormatSeconds(least.LeftSeconds) + " left"
}

// showTolerance writes the status rows about fault tolerance.
func showTolerance(w io.Writer, s *kvdpb.StatusResponse) {
	t := s.FaultTolerance
	switch {
	case t == nil:
		return
	case !replication.IsQuorum(s.VotersUp, s.Voters):
		fmt.Fprintln(w, "Quorum\tlost")
		return
	}
	fmt.Fprintf(w, "Quorum\tsurvives %s", output.FormatCount(t.Failures, "member failure"))
	if t.TenantFailures != nil {
		fmt.Fprintf(w, "; tenants survive %d", *t.TenantFailures)
	}
	if t.Advice != "" {
		fmt.Fprintf(w, "; etcd with as many members survives %d\n\t%s", t.EtcdFailures, output.OneLine(t.Advice))
	}
	if t.Command != "" {
		fmt.Fprintf(w, ":\n\t%s", output.OneLine(t.Command))
	}
	fmt.Fprintln(w)
}
