package migrate

import (
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/alarmid"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// maxLag is the replication lag at which a standby becomes unhealthy. The lag is computed from the
// wall clocks of different members, so clock skew can look like lag. maxLag therefore equals the
// clock skew at which the cluster's status warns about the clocks.
const maxLag = time.Minute

// Health is the state of a standby, according to the last reports of the migration tools.
type Health struct {
	standby *kvdpb.Standby
	// copying is set during the initial copy, until the standby follows the source's live changes.
	copying bool
	// silence is the time since the migration tool last reported its progress. lag is the time
	// since the standby was last known to be up to date with its source. Both are 0 before the
	// first report.
	silence, lag time.Duration
}

// DescribeStandby adds the state of a standby to a status. leader is the leader's
// Follower.Report, or nil. It returns what makes the standby unhealthy, or nil.
func DescribeStandby(out *kvdpb.StatusResponse, v *clusterstate.View, leader *kvdpb.StandbyReport) (problem *kvdpb.Problem) {
	var warning *kvdpb.Problem
	switch b, cluster := v.Standby(), textutil.CommandTarget(out.Tenant); {
	case b == nil:
	case b.Follower == nil:
		h := newHealth(b, v.Auth.Standby().Copying, time.Now())
		problem, warning = h.Problem(cluster), h.Warning(cluster)
	default:
		out.Standby = followerReport(v, leader)
		if p, minor := followerProblem(out.Standby, cluster); minor {
			warning = p
		} else {
			problem = p
		}
	}
	if warning != nil {
		out.Warnings = append(out.Warnings, warning)
	}
	return problem
}

func newHealth(b *kvdpb.Standby, unreadable bool, now time.Time) *Health {
	h, p := &Health{standby: b}, b.Progress
	h.copying = unreadable || p == nil || p.Phase == "saving" || p.Phase == "copying"
	if p != nil {
		h.silence = max(now.Sub(time.UnixMilli(p.AtMs)), 0)
		h.lag = h.silence
		if p.Phase == "lagging" {
			h.lag += time.Duration(p.ElapsedMs) * time.Millisecond
		}
	}
	return h
}

func (h *Health) diverged() bool {
	return h.standby.Incomplete || h.standby.Comparison.GetDifference() != ""
}

// Problem returns what makes a standby unhealthy, or nil.
func (h *Health) Problem(cluster textutil.CommandTarget) *kvdpb.Problem {
	p := &kvdpb.Problem{Kind: kvdpb.Problem_STANDBY_BEHIND, Command: cluster.Command("migrate status")}
	switch {
	case h.standby.Restore != nil:
		p.What, p.Advice, p.Command = describeRestore(h.standby), "wait until `backup restore --into-cluster` has finished", ""
		if h.standby.Incomplete {
			p.Advice = "start over with a new cluster, because kvctl recover or --force-new-cluster may have lost data"
		} else if h.standby.Progress == nil || h.silence >= maxLag {
			p.Advice = "it reports no progress; to resume it, repeat `backup restore --into-cluster` with all its original flags"
		}
	case h.diverged():
		p.Kind, p.Advice = kvdpb.Problem_STANDBY_DIVERGED, "do not cut over to this cluster; for the next step, run"
		p.What = "the standby has diverged from its source: " + printable(h.standby.Comparison.GetDifference())
		if h.standby.Incomplete {
			p.What = "the standby may be missing data, because it was recovered with kvctl recover or --force-new-cluster"
		}
	case h.silence >= maxLag:
		p.What = fmt.Sprintf("replication to the standby has stalled: no progress was reported for %v", h.silence.Round(time.Second))
		p.Advice, p.Command = "check that the source is reachable, and resume replication with", cluster.Command("migrate start")
	case h.lag >= maxLag:
		p.What = fmt.Sprintf("the standby is at least %v behind its source", h.lag.Round(time.Second))
		p.Advice = "check the source and the output of the replicating command; for details, run"
	default:
		return nil
	}
	return p
}

// Warning returns a warning if the standby's initial copy of its source has not finished, and
// otherwise nil.
func (h *Health) Warning(cluster textutil.CommandTarget) *kvdpb.Problem {
	if !h.copying || h.standby.Incomplete || h.standby.Restore != nil {
		return nil
	}
	return &kvdpb.Problem{
		Kind: kvdpb.Problem_STANDBY_BEHIND, What: "the standby's copy of its source is incomplete",
		Advice: "keep the source running; to follow the copy, run", Command: cluster.Command("migrate status"),
	}
}

// Report fills in the migration fields of a tenant member's report to the host cluster: any problem
// with its standby, and whether it is fenced. own is this member's Follower.Report.
func Report(r *kvdpb.SeatReport, v *clusterstate.View, own *kvdpb.StandbyReport) {
	if own != nil || v.Standby().GetFollower() == nil {
		r.StandbyProblem = DescribeStandby(&kvdpb.StatusResponse{}, v, own).GetWhat()
	}
	if p := RollbackProblem(v.Rollback(), time.Now(), textutil.HostCluster); v.Rollback().GetProblem() != "" && !replaced(v) {
		r.StandbyProblem = p.What
	}
	r.Fenced = r.Corrupt && !slices.ContainsFunc(v.Alarms, func(a *kvdpb.Alarm) bool {
		return a.Type == kvdpb.Alarm_CORRUPT && !alarmid.OfMigration(a.Member)
	})
}

// describeRestore describes the progress of a standby whose source is a backup.
func describeRestore(b *kvdpb.Standby) string {
	return fmt.Sprintf("clients are rejected until revision %d of a backup is restored (%.0f%% imported)",
		b.Restore.GetRevision(), 100*float64(b.Progress.GetDone())/float64(max(b.Progress.GetTotal(), 1)))
}

// SourceName returns the name of the cluster that accepts a standby's writes, or "" if there is
// none.
func SourceName(v *clusterstate.View) string {
	if v.Standby().GetRestore() != nil {
		return ""
	}
	return v.Standby().GetName()
}

var (
	lagDesc = prometheus.NewDesc("kvd_standby_lag_seconds",
		"Time since the standby was last known to be current or, during a copy, since progress was last reported.", nil, nil)
	copyingDesc  = prometheus.NewDesc("kvd_standby_copying", "1 while the standby's copy of its source is incomplete.", nil, nil)
	divergedDesc = prometheus.NewDesc("kvd_standby_diverged", "1 if the standby is known to differ from its source.", nil, nil)
)
