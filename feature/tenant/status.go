package tenant

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// severity ranks the problems of a tenant.
type severity uint8

const (
	healthy severity = iota
	// degraded means that one of the tenant's members is unavailable. The host cluster's status
	// already reports a problem for that member's host.
	degraded
	failing
	stopped
)

// described is a tenant's status and the severity of its problem.
type described struct {
	*kvdpb.TenantStatus
	severity severity
}

// describe builds a tenant's status from the reports of its members.
func (c *Config) describe(v *clusterstate.View, t *kvdpb.Tenant, reports hostReports) described {
	d := described{TenantStatus: &kvdpb.TenantStatus{Tenant: t, PortNumber: uint32(c.Flags.Tenants.Port(t.Port))}}
	for member, tenantMember := range clusterstate.TenantMembers(t) {
		r := reports.tenantMembers[member]
		d.Seats = append(d.Seats, &kvdpb.SeatStatus{
			MemberId: member, Host: tenantMember.Host, HostName: safety.Name(v, tenantMember.Host), State: tenantMember.State, Report: r,
		})
		d.Bytes, d.Revision = max(d.Bytes, r.GetBytes()), max(d.Revision, r.GetRevision())
		d.RequestsPerSecond += r.GetRequestsPerSecond()
		d.Connections += r.GetConnections()
		d.Watches += r.GetWatches()
		d.MemoryBytes = max(d.MemoryBytes, r.GetMemoryBytes())
		if t.State == kvdpb.Tenant_SERVING && tenantMember.State == kvdpb.Seat_SEATED {
			d.ClientUrls = append(d.ClientUrls, r.GetClientUrls()...)
		}
	}
	slices.Sort(d.ClientUrls)
	d.ClientUrls = slices.Compact(d.ClientUrls)
	if t.State == kvdpb.Tenant_SERVING {
		d.Closed = needsOwnAuth(v, t) && anyReport(d.Seats, (*kvdpb.SeatReport).GetServing) && !d.protected()
		d.severity, d.Trouble, d.Advice = diagnose(t, d.Seats)
		if warning := cmp.Or(reports.warnings[t.Number], clientCAWarning(t, time.Now())); warning != "" && d.severity < failing {
			d.severity, d.Advice = failing, showCommand(t)
			d.Trouble = strings.TrimSuffix(warning+"; "+d.Trouble, "; ")
		}
	}
	return d
}

func showCommand(t *kvdpb.Tenant) string {
	return textutil.HostCluster.Command("tenant show %s", t.Name)
}

// diagnose returns the severity and description of a serving tenant's worst problem. advice is the
// kvctl command to run next.
func diagnose(t *kvdpb.Tenant, tenantMembers []*kvdpb.SeatStatus) (g severity, trouble, advice string) {
	inside := textutil.CommandTarget(t.Name).Command("status")
	var weak []string
	led, noSpace, corrupt, fenced, standby := false, false, false, false, ""
	for _, s := range tenantMembers {
		r := s.Report
		led, noSpace, corrupt = led || r.GetLeader() != 0, noSpace || r.GetNoSpace(), corrupt || r.GetCorrupt()
		fenced, standby = fenced || r.GetFenced(), cmp.Or(standby, r.GetStandbyProblem())
		switch {
		case s.State == kvdpb.Seat_LEAVING && r.GetFailure() == "", s.State == kvdpb.Seat_JOINING && r != nil && r.Failure == "":
		case r == nil:
			weak = append(weak, s.HostName+" does not respond")
		case r.Failure != "":
			weak, g = append(weak, fmt.Sprintf("on %s: %s", s.HostName, r.Failure)), failing
		case r.Lacks != "":
			weak = append(weak, fmt.Sprintf("on %s: %s", s.HostName, r.Lacks))
		}
	}
	switch {
	case !led:
		return stopped, strings.Join(append([]string{"it has no leader and cannot accept writes"}, weak...), "; "), showCommand(t)
	case fenced:
		return stopped, "it is fenced by a migration and rejects writes: delete it once its clients use the destination", inside
	case corrupt:
		return stopped, "alarm CORRUPT: writes are rejected", inside
	case noSpace:
		return stopped, "alarm NOSPACE: writes are rejected", inside
	case backupProblem(tenantMembers) != "":
		trouble = strings.Join(append([]string{"its continuous backup is failing: " + backupProblem(tenantMembers)}, weak...), "; ")
		return failing, trouble, textutil.CommandTarget(t.Name).Command("backup status")
	case standby != "":
		return failing, strings.Join(append([]string{standby}, weak...), "; "), inside
	case len(weak) > 0:
		return max(g, degraded), strings.Join(weak, "; "), showCommand(t)
	}
	return healthy, "", ""
}

// list returns the status of the tenants for which wanted returns true, unhealthy tenants first.
func (s *survey) list(ctx context.Context, wanted func(*kvdpb.Tenant) bool, brief bool) (all []described, reports hostReports) {
	v := s.cfg.HostCluster.View()
	tenants := slices.DeleteFunc(slices.Clone(v.Tenants()), func(t *kvdpb.Tenant) bool { return !wanted(t) })
	if len(tenants) == 0 {
		return nil, reports
	}
	req := &kvdpb.SeatsReportRequest{Brief: brief, CheckCertificates: true}
	for _, t := range tenants {
		req.Numbers = append(req.Numbers, t.Number)
	}
	reports = s.query(ctx, req)
	for _, t := range tenants {
		all = append(all, s.cfg.describe(v, t, reports))
	}
	slices.SortStableFunc(all, func(a, b described) int {
		return cmp.Or(cmp.Compare(b.severity, a.severity), cmp.Compare(a.Tenant.State, b.Tenant.State),
			cmp.Compare(a.Tenant.Name, b.Tenant.Name))
	})
	return all, reports
}

// maxProblems is how many tenants the host cluster's status names for each kind of problem.
const maxProblems = 5

// Problems returns the tenants' problems that the host cluster's own status does not cover. copies
// holds the hosts of the tenants whose data is being copied to a new tenant member.
func (t *Tenants) Problems(ctx context.Context) (problems, warnings []*kvdpb.Problem, copies map[uint64]bool) {
	cfg := t.survey.cfg
	all, reports := t.survey.list(ctx, func(*kvdpb.Tenant) bool { return true }, true)
	var unhealthy, stalled []*kvdpb.Problem
	copies = map[uint64]bool{}
	for _, d := range all {
		copying := reports.copying[d.Tenant.Number]
		if copying {
			for _, s := range d.Seats {
				copies[s.Host] = true
			}
		}
		if d.severity >= failing {
			unhealthy = append(unhealthy, &kvdpb.Problem{
				Kind: kvdpb.Problem_TENANT_IN_TROUBLE, What: fmt.Sprintf("tenant %s: %s", d.Tenant.Name, d.Trouble),
				Advice: "for details, run", Command: d.Advice,
			})
		}
		if p := stalledProblem(d.TenantStatus, t.supervisor.pending.Age(time.Now(), pendingStepOf(d.Tenant)), copying); p != nil {
			stalled = append(stalled, p)
		}
	}
	full, warnings := memoryProblems(all)
	warnings = append(warnings, omittedWarnings(cfg.HostCluster.View(), all)...)
	warnings = slices.Concat(
		warnings, otherCAWarnings(all, time.Now()), cfg.lostAddressWarnings(all), coverageWarnings(all, reports), closedWarnings(all),
	)
	return slices.Concat(
		firstProblems(unhealthy, "have problems"), firstProblems(stalled, "have stalled operations"),
		flagProblems(cfg.HostCluster.View(), reports.hosts), full, cfg.openHostProblems(all),
	), warnings, copies
}

// Warnings reports configurations in which one tenant's credentials also give access to another
// cluster.
func (t *Tenants) Warnings() []*kvdpb.Problem {
	cfg := t.survey.cfg
	v := cfg.HostCluster.View()
	if len(v.Tenants()) == 0 {
		return nil
	}
	return append(cfg.hostAccessProblems(v), firstProblems(cfg.overlappingCAProblems(v), "have a client CA that is not isolated")...)
}

// firstProblems replaces all but the first few problems with a count.
func firstProblems(all []*kvdpb.Problem, what string) []*kvdpb.Problem {
	if len(all) <= maxProblems {
		return all
	}
	return append(all[:maxProblems], &kvdpb.Problem{
		Kind: all[0].Kind, What: fmt.Sprintf("%d more tenants %s", len(all)-maxProblems, what),
		Advice: "list all tenants with", Command: textutil.HostCluster.Command("tenant list"),
	})
}

// backupProblem returns the problem of a tenant's backup. It is empty if any member writes the
// backup without a problem.
func backupProblem(tenantMembers []*kvdpb.SeatStatus) (problem string) {
	for _, s := range tenantMembers {
		if !s.Report.GetBackupWriting() {
			continue
		}
		if problem = s.Report.BackupProblem; problem == "" {
			break
		}
	}
	return problem
}

// These are the fractions of its memory budget (SeatReport.MemoryShareUsed) at which the status
// reports a warning and a problem for a tenant. The second is below 1, because rejected leases
// never fill the budget completely.
const nearlyFull, usedUp = 0.8, 0.95

// memoryProblems returns a problem for each tenant that has used up its memory budget on some host,
// so that its new leases are rejected. It returns a warning for each tenant that is close to that.
func memoryProblems(all []described) (problems, warnings []*kvdpb.Problem) {
	for _, d := range all {
		var fullest *kvdpb.SeatStatus
		for _, s := range d.Seats {
			if s.Report.GetMemoryShareUsed() >= max(nearlyFull, fullest.GetReport().GetMemoryShareUsed()) {
				fullest = s
			}
		}
		if fullest == nil {
			continue
		}
		used, to := fullest.Report.MemoryShareUsed, &warnings
		if used >= usedUp {
			to = &problems
		}
		*to = append(*to, &kvdpb.Problem{
			Kind: kvdpb.Problem_TENANT_IN_TROUBLE, Command: showCommand(d.Tenant),
			What: fmt.Sprintf("tenant %s uses %.0f%% of its share of the memory of %s; at 100%%, new leases are rejected, "+
				"and later watches and connections", d.Tenant.Name, 100*used, fullest.HostName),
			Advice: "give the member more memory, move tenants to other hosts, or use fewer connections and watches; for details, run",
		})
	}
	return firstProblems(problems, "have used up their memory"), firstProblems(warnings, "have nearly used up their memory")
}

// omittedWarnings reports the tenants that have no backup although the host cluster has one. That
// happens if the operator has excluded them, or while their members run a release below level 11.
func omittedWarnings(v *clusterstate.View, all []described) (warnings []*kvdpb.Problem) {
	if v.Settings.GetBackupTarget() == "" || clusterstate.BackupTenants(v.Settings) && v.Level() >= version.Level11 {
		return nil
	}
	for _, d := range all {
		written := slices.ContainsFunc(d.Seats, func(s *kvdpb.SeatStatus) bool { return s.Report.GetBackupWriting() })
		if d.Tenant.State == kvdpb.Tenant_SERVING && !written {
			warnings = append(warnings, &kvdpb.Problem{
				Kind: kvdpb.Problem_TENANT_IN_TROUBLE, What: fmt.Sprintf("tenant %s is in no continuous backup", d.Tenant.Name),
				Advice: "to include all tenants, run", Command: textutil.HostCluster.Command("cluster settings set backup-tenants on"),
			})
		}
	}
	return firstProblems(warnings, "are in no continuous backup")
}

// pendingStep identifies the current step of a tenant's unfinished member move or restore. Every
// step increments the version of the tenant's record, so an unchanged pendingStep means no
// progress.
type pendingStep struct {
	number  uint32
	version uint64
}

func pendingStepOf(t *kvdpb.Tenant) pendingStep { return pendingStep{t.Number, t.Version} }

func pendingSteps(tenants []*kvdpb.Tenant) (all []pendingStep) {
	for _, t := range tenants {
		if t.State == kvdpb.Tenant_RESTORING || changing(t) {
			all = append(all, pendingStepOf(t))
		}
	}
	return all
}

// stalledProblem describes a move or restore that has made no progress for too long; nil if there
// is none.
func stalledProblem(s *kvdpb.TenantStatus, age time.Duration, copying bool) *kvdpb.Problem {
	if age < timeutil.StalledAfter || copying {
		return nil
	}
	t, p := s.Tenant, &kvdpb.Problem{Kind: kvdpb.Problem_OPERATION_STALLED}
	find := func(is func(*kvdpb.SeatStatus) bool) *kvdpb.SeatStatus {
		if i := slices.IndexFunc(s.Seats, is); i >= 0 {
			return s.Seats[i]
		}
		return nil
	}
	if t.State == kvdpb.Tenant_RESTORING {
		if find(func(s *kvdpb.SeatStatus) bool { return s.Report.GetRestoring() }) != nil {
			return nil
		}
		p.What = fmt.Sprintf("tenant %s: a restore that started at least %d minutes ago was interrupted or receives no data",
			t.Name, int(age.Minutes()))
		p.Advice = "run the restore again, and remove the incomplete copy with"
		p.Command = textutil.HostCluster.Command("tenant purge %s --number %d", t.Name, t.Number)
		return p
	}
	p.What = fmt.Sprintf("tenant %s: moving a member has not finished after %d minutes: ", t.Name, int(age.Minutes()))
	p.Command = showCommand(t)
	silent := find(func(s *kvdpb.SeatStatus) bool { return s.Report == nil && s.State != kvdpb.Seat_LEAVING })
	failed := find(func(s *kvdpb.SeatStatus) bool { return s.Report.GetFailure() != "" && s.State != kvdpb.Seat_LEAVING })
	joining := find(func(s *kvdpb.SeatStatus) bool { return s.State == kvdpb.Seat_JOINING })
	switch {
	case find(func(s *kvdpb.SeatStatus) bool { return s.Report.GetLeader() != 0 }) == nil:
		p.What, p.Advice = p.What+"the tenant has lost quorum",
			"start the tenant's hosts, or see docs/recovery.md if they are removed or lost; to list them, run"
	case silent != nil:
		p.What, p.Advice = p.What+silent.HostName+" does not respond", "start that host; for details, run"
	case failed != nil:
		p.What, p.Advice = p.What+"on "+failed.HostName+": "+failed.Report.Failure, "check the log of that host; for details, run"
	case joining != nil:
		p.What += "the new member on " + joining.HostName + " has not caught up"
		p.Advice = "check the log of that host; for details, run"
	default:
		p.What += "copying its shards has stopped"
		p.Advice = "keep all of its hosts running and check their logs; for details, run"
		if t.State == kvdpb.Tenant_SERVING {
			p.Command = textutil.CommandTarget(t.Name).Command("shard list")
		}
	}
	return p
}

// upload detects a restore whose client has stopped sending the snapshot, although its connection
// is still open.
type upload struct {
	// waitingSince is the time at which the current read of the snapshot began. It is nil while no
	// read is in progress.
	waitingSince atomic.Pointer[time.Time]
}

func (u *upload) watch(file io.Reader) io.Reader { return watchedReader{file, u} }

func (u *upload) stalled() bool {
	since := u.waitingSince.Load()
	return since != nil && time.Since(*since) >= timeutil.StalledAfter
}

type watchedReader struct {
	io.Reader
	upload *upload
}

func (r watchedReader) Read(b []byte) (int, error) {
	r.upload.waitingSince.Store(new(time.Now()))
	defer r.upload.waitingSince.Store(nil)
	return r.Reader.Read(b)
}
