package migrate

import (
	"fmt"
	"slices"
	"time"

	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/alarmid"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// RollbackProblem returns why a rollback's etcd is not in sync, or nil. r may be nil.
func RollbackProblem(r *kvdpb.RollbackReport, now time.Time, cluster textutil.CommandTarget) *kvdpb.Problem {
	p := &kvdpb.Problem{Kind: kvdpb.Problem_ROLLBACK_STOPPED, Command: cluster.Command("migrate back --abandon")}
	const otherwise = "; if you no longer need a rollback, run"
	switch silence := now.Sub(time.UnixMilli(r.GetAtMs())); {
	case r.GetLost():
		p.Kind, p.What = kvdpb.Problem_ROLLBACK_LOST, fmt.Sprintf("the rollback path to %s is lost: %s", r.Etcd, r.Problem)
		p.Advice = "run `migrate back` with a new etcd that is restored from a snapshot of this cluster" + otherwise
	case r.GetProblem() != "":
		p.What = fmt.Sprintf("a rollback to %s is not possible, because replication is stuck at revision %d: %s", r.Etcd, r.Reached, r.Problem)
		p.Advice = "fix the cause, and make sure that `migrate back` is running" + otherwise
	case r != nil && silence >= maxLag:
		p.What = fmt.Sprintf("the rollback's etcd at %s has not been kept in sync for %v", r.Etcd, silence.Round(time.Second))
		p.Advice = "restart `migrate back` before a lease expires in the etcd or this cluster discards the history" + otherwise
	default:
		return nil
	}
	return p
}

// DescribeRollback adds a failed replication to the status as a problem. A replication that is only
// not running is a warning.
func DescribeRollback(out *kvdpb.StatusResponse, v *clusterstate.View, cluster textutil.CommandTarget) {
	switch p := RollbackProblem(v.Rollback(), time.Now(), cluster); {
	case p == nil || replaced(v):
	case v.Rollback().Problem == "":
		out.Warnings = append(out.Warnings, p)
	default:
		out.Problems = append(out.Problems, p)
	}
}

// replaced reports whether another cluster may have taken over.
func replaced(v *clusterstate.View) bool {
	return slices.ContainsFunc(v.Alarms, func(a *kvdpb.Alarm) bool { return a.Member == alarmid.Cutover })
}
