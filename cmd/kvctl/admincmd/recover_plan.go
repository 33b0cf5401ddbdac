package admincmd

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const standbyWarning = "This standby may be missing data, so it serves no keys after the recovery. Start the migration or restore over\n" +
	"with a new cluster.\n"

func isEmpty(r *kvdpb.RecoveredRange) bool { return r.Outcome == kvdpb.RecoveredRange_EMPTY }

func mayLackWrites(r *kvdpb.RecoveredRange) bool { return r.Outcome != kvdpb.RecoveredRange_INTACT }

func givesUpData(p *kvdpb.RecoveryPlan) bool {
	return slices.ContainsFunc(p.Clusters, func(c *kvdpb.RecoveredCluster) bool { return c.Removed || slices.ContainsFunc(c.Ranges, isEmpty) })
}

func names(members []*kvdpb.Member) string {
	var all []string
	for _, m := range members {
		all = append(all, output.MemberName(m.Name, m.Id))
	}
	return strings.Join(all, ", ")
}

// describePlan returns the text of a plan. It omits what changes with every write, so that two
// plans with the same consequences have the same text.
func describePlan(p *kvdpb.RecoveryPlan) string {
	var b strings.Builder
	fmt.Fprintf(&b, "Lost members:       %s\nSurviving members:  %s\n", names(p.Lost), names(p.Survivors))
	var intact int
	for _, c := range p.Clusters {
		tenant := output.FormatKey([]byte(c.Tenant))
		switch {
		case c.Removed:
			fmt.Fprintf(&b, "\nTenant %s has no replica left, and is deleted. To restore it from a backup afterwards:\n", tenant)
			fmt.Fprintf(&b, "  kvctl backup rebuild %s --only %s\n", backupOf(p.Clusters[0]), output.ShellWord(c.Tenant))
		case c.Tenant == "":
			describeCluster(&b, p, c)
		case c.StateIntact && !slices.ContainsFunc(c.Ranges, mayLackWrites):
			intact++
		default:
			fmt.Fprintf(&b, "\nTenant %s\n", tenant)
			describeCluster(&b, p, c)
		}
	}
	if intact > 0 {
		fmt.Fprintf(&b, "\nTenants that have lost a member, but no data: %d\n", intact)
	}
	return b.String()
}

func backupOf(c *kvdpb.RecoveredCluster) string {
	if c.BackupTarget == "" {
		return "BACKUP-URL"
	}
	return output.ShellWord(c.BackupTarget)
}

func describeCluster(b *strings.Builder, p *kvdpb.RecoveryPlan, c *kvdpb.RecoveredCluster) {
	b.WriteString("\n")
	table := tabwriter.NewWriter(b, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "FROM\tTO\tREBUILT ON\tDATA")
	for _, r := range c.Ranges {
		source := "-"
		if i := slices.IndexFunc(p.Survivors, func(m *kvdpb.Member) bool { return m.Id == r.Source }); i >= 0 {
			source = names(p.Survivors[i : i+1])
		}
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\n", bound(r.Start, "start"), bound(r.End, "end"), source, describeData(r))
	}
	_ = table.Flush() // a strings.Builder does not fail
	kvctl := "kvctl"
	if c.Tenant != "" {
		kvctl += " --tenant " + output.ShellWord(c.Tenant)
	}
	if !c.StateIntact {
		b.WriteString("\nThe cluster state has lost its quorum. Recent changes of users, roles, settings and tenants may be lost.\n")
	}
	if c.AbandonsStandby {
		b.WriteString("\n" + standbyWarning)
		return
	}
	if slices.ContainsFunc(c.Ranges, mayLackWrites) {
		b.WriteString("\nIf keys survive but their lease does not, the lease is granted again with a TTL of 60 seconds.\n")
	}
	describePartial(b, c, kvctl)
	var prefixes []string
	for _, r := range c.Ranges {
		if prefix, ok := commonPrefix(r); ok && isEmpty(r) && !slices.Contains(prefixes, prefix) {
			prefixes = append(prefixes, prefix)
		}
	}
	if len(prefixes) > 0 {
		b.WriteString("\nTo refill the empty ranges afterwards, use a TIME just before the loss, and review the plan of:\n")
	}
	for _, prefix := range prefixes {
		fmt.Fprintf(b, "  %s undo %s --prefix --to TIME --deleted-only --from %s\n", kvctl, output.ShellWord(prefix), backupOf(c))
	}
}

func describeData(r *kvdpb.RecoveredRange) string {
	switch {
	case isEmpty(r):
		return "no replica left: comes back empty"
	case mayLackWrites(r) && r.UnixMillis != 0:
		return fmt.Sprintf("may lack writes after revision %d (%s)", r.Revision, output.FormatTime(time.UnixMilli(r.UnixMillis)))
	case mayLackWrites(r):
		return fmt.Sprintf("may lack writes after revision %d", r.Revision)
	case r.UndecidedFrom != 0:
		return fmt.Sprintf("intact, but an undecided commit from revision %d on may be rolled back", r.UndecidedFrom)
	}
	return "intact"
}

func describePartial(b *strings.Builder, c *kvdpb.RecoveredCluster, kvctl string) {
	if c.AuditError != "" {
		fmt.Fprintf(b, "\nCannot check for partial transactions, so check your application's data: %s\n", output.OneLine(c.AuditError))
	}
	if c.PartialCount == 0 && c.UncheckedRevision == 0 {
		return
	}
	fmt.Fprintf(b, "\nCross-shard commits that are known to survive only in part: %d\n", c.PartialCount)
	for _, t := range c.Partial {
		revisions := fmt.Sprint("revision ", t.FirstRevision)
		if t.LastRevision != t.FirstRevision {
			revisions = fmt.Sprintf("revisions %d to %d", t.FirstRevision, t.LastRevision)
		}
		var starts []string
		for _, r := range c.Ranges {
			if slices.ContainsFunc(t.Missing, keyspace.Span{Start: r.Start, End: r.End}.Contains) {
				starts = append(starts, bound(r.Start, "start"))
			}
		}
		fmt.Fprintf(b, "  %s: missing in the range from %s\n", revisions, strings.Join(starts, " and from "))
	}
	if more := c.PartialCount - uint64(len(c.Partial)); more > 0 {
		fmt.Fprintf(b, "  and %d more\n", more)
	}
	if c.UncheckedRevision != 0 {
		fmt.Fprintf(b, "Commits from revision %d to %d cannot be checked, because the Raft logs no longer have them.\n",
			c.UndoRevision+1, c.UncheckedRevision)
	}
	fmt.Fprintf(b, "If your application cannot tolerate partial commits, review this plan after the recovery. It reverts all later\n"+
		"writes too, so stop the clients first:\n  %s undo '' --prefix --to-rev %d --dry-run\n", kvctl, c.UndoRevision)
}

// bound formats an encoded key that bounds a range. open names the start or end of the key space.
func bound(encoded []byte, open string) string {
	if name, internal := keyspace.InternalName(encoded); internal {
		return output.FormatBound(name, true, open)
	}
	key, _ := keyspace.UserKey(encoded)
	return output.FormatBound(key, false, open)
}

// commonPrefix returns a prefix of all user keys in a range. ok is false if the range has none.
func commonPrefix(r *kvdpb.RecoveredRange) (prefix string, ok bool) {
	start, ok := keyspace.UserKey(r.Start)
	end, _ := keyspace.UserKey(r.End)
	for !bytes.HasPrefix(end, start) {
		start = start[:len(start)-1]
	}
	return string(start), ok
}

func describeResult(p *kvdpb.RecoveryPlan, cluster textutil.CommandTarget) string {
	if p.Clusters[0].AbandonsStandby {
		return fmt.Sprintf("\nRecovered from the loss of %s.\n%s", names(p.Lost), standbyWarning)
	}
	var b strings.Builder
	fmt.Fprintf(&b, "\nRecovered from the loss of %s. All shards serve again.\n", names(p.Lost))
	if revision := p.Clusters[0].Revision; revision != 0 {
		fmt.Fprintf(&b, "The cluster continues at revision %d and is compacted there, so watchers list their keys again.\n", revision)
	}
	fmt.Fprintf(&b, "Rebuilt shards have one replica until they are copied. Follow that with %s, and replace the lost members.\n",
		cluster.Command("status"))
	return b.String()
}
