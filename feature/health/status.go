package health

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// hostStatus returns the host cluster's status, followed by the problems of its tenants.
func (h *Health) hostStatus(ctx context.Context, req *kvdpb.StatusRequest) (*kvdpb.StatusResponse, error) {
	return h.hostStatusOf(ctx, req, scope{})
}

// scope describes a status that no client has requested.
type scope struct {
	background bool
	// quick omits the capacity and the tenants' Raft groups.
	quick bool
	// idle omits the trial of routes.
	idle bool
}

func (h *Health) hostStatusOf(ctx context.Context, req *kvdpb.StatusRequest, of scope) (*kvdpb.StatusResponse, error) {
	var ofTenants, warnings []*kvdpb.Problem
	var copies map[uint64]bool
	var querying sync.WaitGroup
	querying.Go(func() { ofTenants, warnings, copies = h.c.Tenants.Problems(ctx) })
	depth := safety.Depth{Tenants: !of.quick, Routes: !of.idle}
	var addCapacity capacityDescriber
	if !of.quick {
		measured := sync.OnceValue(func() *replication.Space { return h.measureData(ctx) })
		querying.Go(func() { measured() })
		addCapacity = func(status *kvdpb.StatusResponse) spaceLimits { return h.addCapacity(status, measured()) }
	}
	resp, err := h.Condition.status(ctx, &kvdpb.ReportRequest{Busiest: req.Busiest, ForOperator: !of.background}, depth, addCapacity)
	querying.Wait()
	if err != nil {
		return nil, err
	}
	explainInodeAlarms(resp.Problems)
	resp.Problems = slices.Concat(resp.Problems, stalledCopies(resp), h.stalledOperations(pendingSteps, resp, copies), ofTenants)
	resp.Warnings = slices.Concat(resp.Warnings, warnings, h.c.Tenants.Warnings(), h.accessWarnings(resp.Members),
		keptEtcdFiles(resp.Members), differingSettings(resp.Members, len(h.c.Placement.View().Tenants()) > 0))
	return resp, nil
}

// addCapacity completes the result of measureData with the members' reports, and adds the capacity
// to the status.
func (h *Health) addCapacity(status *kvdpb.StatusResponse, space *replication.Space) spaceLimits {
	for _, m := range status.Members {
		if m.Report != nil {
			space.AddReport(m.MemberId, m.Report)
		}
	}
	v := h.c.Placement.View()
	snap := h.c.Placement.Snapshot(v)
	return describeCapacity(status, v.Capacity(space), v.WantedReplicas(), findWaitingCopies(&snap, space))
}

// explainInodeAlarms corrects the advice for a member's NOSPACE alarm if the cause is that its disk
// is out of inodes, not out of bytes.
func explainInodeAlarms(problems []*kvdpb.Problem) {
	for _, cause := range problems {
		if cause.Command != textutil.CheckInodes {
			continue
		}
		for _, p := range problems {
			if p.Kind == kvdpb.Problem_ALARM_NO_SPACE && p.MemberId == cause.MemberId && strings.HasPrefix(p.Command, "df -h") {
				p.What, p.Advice, p.Command = p.What+" (no free inodes)", cause.Advice, cause.Command
			}
		}
	}
}

// tenantStatus returns a tenant's status. It adds the disk alarms of the tenant's hosts, omits the
// hosts' CPU and memory usage, and suggests only commands that apply to a tenant.
func (h *Health) tenantStatus(ctx context.Context, req *kvdpb.StatusRequest) (*kvdpb.StatusResponse, error) {
	resp, err := h.Condition.Status(ctx, req)
	if err != nil {
		return nil, err
	}
	for _, a := range h.c.HostAlarms() {
		resp.Alarms = append(slices.Clip(resp.Alarms), a)
		resp.Problems = slices.Insert(resp.Problems, 0, &kvdpb.Problem{
			Kind: kvdpb.Problem_ALARM_NO_SPACE, MemberId: a.Member,
			Advice: textutil.ContactHostAdministrator + "; the alarm ends when the host has free disk space",
			What: fmt.Sprintf("alarm NOSPACE of %s: writes are rejected because the host's disk is nearly full",
				safety.Name(h.c.Placement.View(), a.Member)),
		})
	}
	for _, p := range resp.Problems {
		if p.Kind == kvdpb.Problem_DISK_NEARLY_FULL { // the command may contain a path of the host
			p.Advice, p.Command = textutil.ContactHostAdministrator, ""
		}
	}
	resp.Problems = append(resp.Problems, h.stalledOperations(shardSteps, resp, nil)...)
	for _, m := range AllMembers(resp) {
		if w := m.Report.GetWork(); w != nil {
			w.CpuMicros, w.Cpus, w.MemoryBytes = 0, 0, 0
		}
	}
	if !reqctx.IsAdministrator(ctx) {
		hideHostDetails(resp)
	}
	// These problems quote errors, so they must be built after the errors are hidden.
	resp.Problems = append(resp.Problems, stalledCopies(resp)...)
	return resp, nil
}

// hideHostDetails removes the backup target, and the errors of backups and replica copies, which
// may quote the target or file paths.
func hideHostDetails(resp *kvdpb.StatusResponse) {
	for _, m := range AllMembers(resp) {
		for _, c := range m.Report.GetCopies() {
			if c.Waiting != "" {
				c.Waiting = reqctx.HiddenFromTenants
			}
		}
		for r := m.Report.GetArchiver(); r != nil; r = r.AlsoIncluded {
			for _, text := range []*string{&r.Target, &r.Error, &r.Problem} {
				if *text != "" {
					*text = reqctx.HiddenFromTenants
				}
			}
		}
	}
	for _, p := range resp.Problems {
		if p.Kind == kvdpb.Problem_BACKUP_BEHIND {
			p.What, p.Advice, p.Command = "the continuous backup of this tenant is behind or failing", textutil.ContactHostAdministrator, ""
		}
	}
}
