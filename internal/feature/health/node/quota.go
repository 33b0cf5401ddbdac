package node

import (
	"context"
	"fmt"
	"slices"

	"github.com/kvd-io/kvd/internal/base/suggest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// If a store uses less than the fraction clearShare of its quota, the status advises simply
	// disarming the quota alarm.
	clearShare = 0.75
	// The status advises a compaction only if that would free at least the fraction worthShare of
	// the quota, and leave at least that fraction unused.
	worthShare = 0.05
)

// reportQuota adds the current store size and the size of the history to this member's report if
// the member has a quota alarm. quotaAdvice needs both.
func (c *Condition) reportQuota(ctx context.Context, r *kvdpb.MemberReport) {
	exceeded := func(a *kvdpb.Alarm) bool { return a.Member == c.cfg.Member && a.Cause == kvdpb.Alarm_QUOTA }
	if !slices.ContainsFunc(c.cfg.Placement.View().Alarms, exceeded) {
		return
	}
	r.StoreBytes = c.cfg.Size() // bypass the cache: the operator is freeing space right now
	ctx, cancel := context.WithTimeout(ctx, reportTimeout/2)
	defer cancel()
	if share, err := c.cfg.HistoryShare(ctx); err == nil {
		bytes := int64(share * float64(r.StoreBytes))
		r.HistoryBytes = &bytes
	}
}

// quotaSetting returns the name of the setting that limits the store size, and advice on how to
// raise it.
func (j *problemFinder) quotaSetting() (name, raise string) {
	if j.to == suggest.Host {
		return "--quota-backend-bytes", "raise the quota (--quota-backend-bytes)"
	}
	return "the tenant's limit --bytes", "raise the quota (`" + suggest.Host.Command("tenant set %s --bytes SIZE", j.to) + "` in the host cluster)"
}

// quotaAdvice says how to get a member's store below its quota. It advises compaction, which
// destroys history, only if that can help.
func (j *problemFinder) quotaAdvice(member uint64) (advice, command string) {
	_, raiseQuota := j.quotaSetting()
	advice = "compact the history, then disarm the alarm; if that frees too little, delete keys first or " +
		raiseQuota + ". To compact, run"
	command = j.to.Command("compaction --physical %d", j.k.revision) + " && " + j.to.Command("alarm disarm")
	i := slices.IndexFunc(j.s.Members, func(m *kvdpb.MemberStatus) bool { return m.MemberId == member })
	if i < 0 || j.s.Members[i].Report == nil || j.s.Members[i].Report.HistoryBytes == nil {
		return advice, command
	}
	r := j.s.Members[i].Report
	size, history, quota := float64(r.StoreBytes), float64(r.GetHistoryBytes()), float64(r.QuotaBytes)
	switch {
	case size < clearShare*quota:
		return fmt.Sprintf("the store now takes %.0f%% of its quota, so disarm the alarm; "+
			"if the alarm returns, delete keys or %s. To disarm it, run",
			100*size/quota, raiseQuota), j.to.Command("alarm disarm")
	case history < worthShare*quota || size-history > (1-worthShare)*quota:
		return "live keys fill the quota, so compaction alone does not help: " + raiseQuota +
				", or delete keys and run `" + j.to.Command("status") + "` again for the next step. To see which keys take the space, run",
			j.to.Command("space")
	}
	return advice, command
}
