package admincmd

import (
	"bytes"
	"cmp"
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
	fmt.Fprintf(&b, "Lost members:       %s\nSurviving members:  %s\n", cmp.Or(names(p.Lost), "none"), names(p.Survivors))
	var intact int
	for _, c := range p.Clusters {
		tenant := output.FormatKey([]byte(c.Tenant))
		if c.Deleted {
			tenant += " (deleted earlier)"
		}
		switch {
		case c.Removed && c.Deleted:
			fmt.Fprintf(&b, "\nTenant %s has no replica left, and can no longer be undeleted.\n", tenant)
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

func survivor(p *kvdpb.RecoveryPlan, id uint64) string {
	if i := slices.IndexFunc(p.Survivors, func(m *kvdpb.Member) bool { return m.Id == id }); i >= 0 {
		return names(p.Survivors[i : i+1])
	}
	return "-"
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
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\n", bound(r.Start, "start"), bound(r.End, "end"), survivor(p, r.Source), describeData(r))
	}
	_ = table.Flush() // a strings.Builder does not fail
	for _, r := range c.Ranges {
		for _, x := range r.Corrupt {
			use := map[bool]string{false: "is not used", true: "is the best one left, so some keys may be unreadable or wrong"}[x.Used]
			fmt.Fprintf(b, "\nThe replica of the range from %s on %s is corrupt, and %s: %s\n",
				bound(r.Start, "start"), survivor(p, x.Host), use, output.OneLine(x.Problem))
		}
	}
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
	describePartial(b, c)
	if c.Deleted {
		return // a command with its name could reach another tenant
	}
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

func describePartial(b *strings.Builder, c *kvdpb.RecoveredCluster) {
	if c.PartialCount > 0 {
		fmt.Fprintf(b, "\nCross-shard commits that survive only in part: %d\n", c.PartialCount)
	}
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
	if c.Inexact == "" {
		listKeys(b, "Their keys get their earlier values back before clients are served", c.Reverted)
		return
	}
	fmt.Fprintf(b, "\nPartial transactions cannot be reverted exactly, because %s.\n", output.OneLine(c.Inexact))
	if c.Choice != kvdpb.PartialChoice_PARTIAL_REWIND {
		b.WriteString("--partial=keep serves the data as it is. Clients may then read a part of a transaction.\n")
	}
	if c.Rewind != nil {
		fmt.Fprintf(b, "--partial=rewind returns to revision %d, at which all transactions are whole.\n", c.UndoRevision)
		listKeys(b, "It reverts all later writes, also in intact ranges. Keys", c.Rewind)
	}
}

func listKeys(b *strings.Builder, title string, r *kvdpb.Revert) {
	if r.GetCount() > 0 {
		fmt.Fprintf(b, "%s: %d\n%s", title, r.Count, output.RevertedKeys(r))
	}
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
	lost := cmp.Or(names(p.Lost), "recent writes")
	if p.Clusters[0].AbandonsStandby {
		return fmt.Sprintf("\nRecovered from the loss of %s.\n%s", lost, standbyWarning)
	}
	var b strings.Builder
	fmt.Fprintf(&b, "\nRecovered from the loss of %s. All shards serve again.\n", lost)
	if revision := p.Clusters[0].Revision; revision != 0 {
		fmt.Fprintf(&b, "The cluster continues at revision %d and is compacted there, so watchers list their keys again.\n", revision)
	}
	for _, c := range p.Clusters {
		of := "the cluster"
		if c.Tenant != "" {
			of = "tenant " + output.FormatKey([]byte(c.Tenant))
		}
		if n := c.Reverted.GetCount(); n > 0 {
			fmt.Fprintf(&b, "Keys of %s that were reverted, as listed above: %d. kvctl history shows their other values.\n", of, n)
		} else if c.Choice == kvdpb.PartialChoice_PARTIAL_KEEP {
			fmt.Fprintf(&b, "Transactions of %s after revision %d may be partial. Check your application's data.\n", of, c.UndoRevision)
		}
	}
	fmt.Fprintf(&b, "Rebuilt shards have one replica until they are copied. Follow that with %s, and replace the lost members.\n",
		cluster.Command("status"))
	return b.String()
}
