package migrate

import (
	"cmp"
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Report returns what only the leader knows about following the source. It returns nil on other
// members.
func (f *Follower) Report() (r *kvdpb.StandbyReport) {
	if f.view().Standby().GetFollower() == nil || !f.own.Leads() {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	p := f.mu.progress
	r = &kvdpb.StandbyReport{Phase: cmp.Or(string(p.Phase), "connecting"), Done: p.Done, Total: p.Total, LagMs: -1, Snapshots: f.mu.snapshots}
	if !f.mu.current.IsZero() {
		r.LagMs = time.Since(f.mu.current).Milliseconds()
	}
	if f.mu.err != nil {
		r.Error = printable(f.mu.err.Error())
	}
	if f.mu.fenced {
		r.Phase, r.Error = "fenced", cmp.Or(r.Error, "a cutover has blocked the source's writes, and has not finished")
	}
	return r
}

// followerReport completes the leader's report, which may be nil, from the cluster state.
func followerReport(v *clusterstate.View, leader *kvdpb.StandbyReport) *kvdpb.StandbyReport {
	b, r := v.Standby(), cmp.Or(proto.CloneOf(leader), &kvdpb.StandbyReport{LagMs: -1})
	r.SourceClusterId, r.Revision, r.Gaps, r.Comparison, r.FirstCopy = b.Source, v.WindowEnd-1, b.Gaps, b.Comparison, !v.OwnsHistory()
	switch {
	case b.Incomplete || b.Comparison.GetDifference() != "":
		r.Phase, r.LagMs, r.Error = "diverged", -1, ""
	case b.Feeder != b.Follower.Feeder:
		r.Phase, r.LagMs, r.Error = "external", -1, ""
	case b.Follower.Stopped:
		r.Phase, r.LagMs, r.Error = "stopped", -1, ""
	}
	for m := range v.PointsInTime() {
		if g := v.GapAt(m.UnixMillis); m.Revision >= v.HistoryFloor() && (g == nil || g.UntilMs != 0) {
			r.RestorableFromMs = cmp.Or(g.GetUntilMs(), m.UnixMillis)
			break
		}
	}
	return r
}

// followerProblem returns what is wrong with a standby, or nil. warning is set if that is only a
// first copy in progress.
func followerProblem(r *kvdpb.StandbyReport, cluster textutil.CommandTarget) (p *kvdpb.Problem, warning bool) {
	p = &kvdpb.Problem{Kind: kvdpb.Problem_STANDBY_BEHIND, Advice: "check the source; for details, run", Command: cluster.Command("standby status")}
	switch lag := time.Duration(r.LagMs) * time.Millisecond; {
	case r.Phase == "diverged":
		p.Kind, p.Advice = kvdpb.Problem_STANDBY_DIVERGED, "keep it for its history, and start a new standby; see docs/standby.md, and run"
		p.What = "the standby has stopped, because it has diverged from its source: " +
			cmp.Or(printable(r.Comparison.GetDifference()), "it may be missing data after a recovery")
	case r.Phase == "stopped":
		p.What, p.Advice, p.Command = "the standby was stopped", "resume it with", cluster.Command("standby start")
	case r.Phase == "external":
		p.What = "kvctl has taken over replication to the standby, so its lag is unknown"
		p.Advice = fmt.Sprintf("the members resume within %v after `kvctl migrate` has ended; for its progress, run", 2*externalTimeout)
		p.Command = cluster.Command("migrate status")
	case r.Phase == "fenced":
		p.What, p.Command = "neither the source nor the standby accepts writes", cluster.Command("migrate abort")
		p.Advice = "finish the cutover with `" + cluster.Command("migrate switch") + "`, or allow writes at the source again with"
	case r.FirstCopy && r.Phase != "" && r.Error == "":
		p.What, p.Advice, warning = "the standby's first copy of its source is incomplete", "keep the source running; to follow the copy, run", true
	case lag < 0:
		p.What = "the standby's lag is unknown"
	case lag >= maxLag:
		p.What = fmt.Sprintf("the standby is up to %v behind its source", lag.Round(time.Second))
	default:
		return nil, false
	}
	if r.Error != "" {
		p.What += ": " + r.Error
	}
	return p, warning
}

var (
	windowDesc = prometheus.NewDesc("kvd_standby_restorable_seconds", "Age of the earliest time that the standby's history can resolve.", nil, nil)
	gapsDesc   = prometheus.NewDesc("kvd_standby_gaps", "Periods in the standby's history in which it was not current.", nil, nil)
	lostDesc   = prometheus.NewDesc("kvd_standby_lost_revisions", "Revisions in those periods that the source compacted before they arrived.", nil, nil)
)

// Describe implements prometheus.Collector.
func (f *Follower) Describe(ch chan<- *prometheus.Desc) {
	for _, desc := range []*prometheus.Desc{lagDesc, copyingDesc, divergedDesc, windowDesc, gapsDesc, lostDesc} {
		ch <- desc
	}
}

// Collect implements prometheus.Collector. It exports nothing unless the cluster is a standby.
func (f *Follower) Collect(ch chan<- prometheus.Metric) {
	gauge := func(desc *prometheus.Desc, value float64) {
		ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value)
	}
	flag, v := map[bool]float64{true: 1}, f.view()
	if v.Standby() == nil {
		return
	}
	if v.Standby().Follower == nil {
		h := newHealth(v.Standby(), v.Auth.Standby().Copying, time.Now())
		gauge(lagDesc, h.lag.Seconds())
		gauge(copyingDesc, flag[h.copying])
		gauge(divergedDesc, flag[h.diverged()])
		return
	}
	leader := f.Report()
	r := followerReport(v, leader)
	if leader != nil {
		gauge(lagDesc, f.lagBound(r).Seconds())
	}
	gauge(copyingDesc, flag[r.FirstCopy || r.Revision < v.Standby().Exact])
	gauge(divergedDesc, flag[r.Phase == "diverged"])
	gauge(windowDesc, flag[r.RestorableFromMs != 0]*time.Since(time.UnixMilli(r.RestorableFromMs)).Seconds())
	var gaps, lost float64
	for _, g := range r.Gaps {
		if g.FromMs != 0 {
			gaps, lost = gaps+1, lost+flag[g.LastLost != 0]*float64(g.LastLost-g.FirstLost+1)
		}
	}
	gauge(gapsDesc, gaps)
	gauge(lostDesc, lost)
}

// lagBound returns the lag for the metric, which must grow even if the leader could not measure it.
func (f *Follower) lagBound(r *kvdpb.StandbyReport) (lag time.Duration) {
	switch g := clusterstate.CurrentGap(r.Gaps); {
	case r.LagMs >= 0:
		return time.Duration(r.LagMs) * time.Millisecond
	case g.GetFromMs() != 0:
		return time.Since(time.UnixMilli(g.FromMs)).Abs()
	case r.Error != "" || r.Phase == "stopped":
		f.locked(func() { lag = time.Since(f.mu.began) })
	}
	return lag
}
