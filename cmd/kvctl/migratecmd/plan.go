package migratecmd

import (
	"fmt"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/cmd/kvctl/tenantcmd"
	"github.com/kvd-io/kvd/feature/migrate/fence"
	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/internal/textutil"
)

// These constants estimate the duration and size of a migration's initial copy. The throughput was
// measured on two busy cores, with the destination's members on the same machine as the source.
const (
	keysPerSecond  = 20_000
	bytesPerSecond = 20 << 20
	// growth estimates the disk space that the copy needs in the destination, as a multiple of the
	// bytes in use in the source's database. It allows for log files and tables that have not been
	// deleted yet.
	growth = 3
)

// judge estimates the duration of the initial copy. It also lists the problems that block the
// migration (Against), and what will behave differently afterwards (Differs).
func (p *movePlan) judge() {
	s, b := &p.Source, &p.Standby
	p.Seconds = float64(s.Keys)/keysPerSecond + float64(s.InUse)/bytesPerSecond
	if traffic := b.Capabilities.GetTenantLimits().GetTraffic(); traffic > 0 {
		p.Seconds = max(p.Seconds, float64(s.InUse)/float64(traffic))
	}
	p.Against, p.Differs = []string{}, []string{}
	against := func(format string, args ...any) { p.Against = append(p.Against, fmt.Sprintf(format, args...)) }
	differs := func(format string, args ...any) { p.Differs = append(p.Differs, fmt.Sprintf(format, args...)) }

	switch {
	case b.Succeeded != "" && b.Succeeded == s.Cluster:
		against("the cutover to this cluster is already complete: to roll back, run `%s`", p.cluster.Command("migrate back"))
		return
	case b.Standby && b.Follows != s.Cluster:
		against("the destination is already a standby of %s: use a new cluster", b.OtherSource)
	case b.Written:
		against("the destination has been written to: use a new cluster")
	}
	for _, problem := range b.Problems {
		against("the destination is unhealthy: %s: see `%s`", problem, p.cluster.Command("status"))
	}
	if need := growth * s.InUse; b.Free >= 0 && b.Free < need {
		against("a destination member has %s of free disk space, but the copy may need %s: give it a larger disk",
			output.FormatSize(b.Free), output.FormatSize(need))
	}
	p.judgeLimits(against, differs)
	if p.DirFree >= 0 && p.DirFree < s.Bytes {
		against("%s has %s of free disk space, but the snapshot needs %s: choose another directory with --dir",
			p.Dir, output.FormatSize(p.DirFree), output.FormatSize(s.Bytes))
	}
	for _, alarm := range s.Alarms {
		against("the source has an active %s alarm: fix the cause, then run `etcdctl alarm disarm`", alarm)
	}
	if s.Reserved {
		against("%v: %s", fence.ErrReserved, reservedAdvice)
	}
	if s.Closed {
		against("the source's writes are stopped: it has already been migrated, or a cutover was interrupted; "+
			"after an interrupted cutover, run `%s` against its standby", p.cluster.Command("migrate abort"))
	}

	if lost := p.lostTolerance(); lost != "" {
		differs("%s", lost)
	}
	for _, endpoint := range s.Silent {
		differs("%s does not respond: the migration continues without this endpoint", endpoint)
	}
	if s.Beginning > 1 && float64(s.Revision-s.Beginning) < s.WritesPerSecond*p.Seconds {
		differs("the source's history is too short to cover the copy: keys that change during the copy are copied again afterward")
	}
	p.judgeAuth(differs)
	if s.Kvd {
		differs("the source is kvd: the pause is longer by 8 s, the time that its requests may take to finish")
	}
	if s.ServesReads {
		differs("the source cannot reject reads after the cutover, so `migrate switch` refuses while it has clients: %s", clientsAdvice)
	}
	differs("clients must use the new endpoints, or you can run `kvd proxy` at the old ones, which also hides the pause")
}

// quotaWarning is the fraction of the destination's quota above which `migrate check` warns about
// the size of the source's data.
const quotaWarning = 0.8

// judgeLimits compares the source with the destination's quota and limits. It calls the function
// against for each problem that blocks the migration, and the function differs for each warning.
func (p *movePlan) judgeLimits(against, differs func(format string, args ...any)) {
	s, b := &p.Source, &p.Standby
	raise := "raise --quota-backend-bytes"
	if p.cluster != textutil.HostCluster {
		raise = "run `" + textutil.HostCluster.Command("tenant set %s --bytes SIZE", p.cluster) + "`"
	}
	switch {
	case b.Quota == 0:
	case s.InUse > b.Quota:
		against("the source holds %s, but the destination's quota is %s: %s, or compact the source",
			output.FormatSize(s.InUse), output.FormatSize(b.Quota), raise)
	case float64(s.InUse) > quotaWarning*float64(b.Quota):
		differs("the source holds %s, which is close to the destination's quota of %s: %s", output.FormatSize(s.InUse), output.FormatSize(b.Quota), raise)
	}
	switch limit := b.Capabilities.GetMaxRequestBytes(); {
	case s.Oversized > 0:
		against("the source has a value of %s, but the destination's --max-request-bytes is %d: give it the source's value",
			output.FormatSize(s.Oversized), limit)
	case s.LargerRequests:
		differs("the source accepts larger requests than the destination's --max-request-bytes of %d, "+
			"and one such write stops the migration: give the destination the source's value", limit)
	}
	limits := b.Capabilities.GetTenantLimits()
	for _, rate := range []struct {
		flag  string
		limit uint64
	}{{"writes", limits.GetWrites()}, {"requests", limits.GetRequests()}} {
		if rate.limit > 0 && float64(rate.limit) < s.WritesPerSecond {
			against("the source has %s writes per second, but the destination's limit --%s is %d: raise it with `%s`",
				output.FormatRate(s.WritesPerSecond), rate.flag, rate.limit, textutil.HostCluster.Command("tenant set %s --%s N", p.cluster, rate.flag))
		}
	}
	if limits != nil && tenantcmd.FormatLimits(limits) != "none" {
		differs("clients are subject to the tenant's limits: %s", tenantcmd.FormatLimits(limits))
	}
}

// lostTolerance returns a warning if the destination of a migration survives fewer member failures
// than etcd would, and "" otherwise. It compares with two etcd clusters: one of the source's size,
// and one of the destination's size.
func (p *movePlan) lostTolerance() string {
	t := p.Standby.Tolerance
	if t == nil {
		return ""
	}
	text := "the destination survives " + output.FormatCount(t.Failures, "member failure")
	if source := replication.Tolerates(p.Source.Voters); source > int(t.EtcdFailures) {
		remedy := "add members to the destination"
		if p.cluster != "" {
			remedy = "a tenant needs a host cluster with five members and five replicas to survive two"
		}
		return fmt.Sprintf("%s, but etcd with the source's %d voting members survives %d: %s; check the result with `%s`",
			text, p.Source.Voters, source, remedy, p.cluster.Command("status"))
	}
	if t.Advice == "" || t.Failures >= t.EtcdFailures {
		return ""
	}
	text += fmt.Sprintf(", but etcd with as many members survives %d; %s", t.EtcdFailures, t.Advice)
	if t.Command != "" {
		text += " `" + t.Command + "`"
	}
	return text
}
