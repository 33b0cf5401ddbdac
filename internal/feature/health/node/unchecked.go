package node

import (
	"github.com/kvd-io/kvd/internal/base/suggest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// uncheckedShards returns a warning for each member whose corruption checks do not finish.
func uncheckedShards(status *kvdpb.StatusResponse) (warnings []*kvdpb.Problem) {
	for _, m := range status.Members {
		var l shardList
		for _, id := range m.Report.GetUncheckedShards() {
			l.add(id)
		}
		if l.count == 0 {
			continue
		}
		p := &kvdpb.Problem{
			Kind: kvdpb.Problem_CORRUPTION_CHECK_UNFINISHED, MemberId: m.MemberId, Shards: l.ids, ShardCount: l.count,
			What:   "the corruption check of " + plural(l, "on "+m.Name+" did not finish"),
			Advice: "see that member's log for the reason; the check is retried automatically",
		}
		if status.Tenant != "" {
			p.Advice = suggest.AskHostAdministrator
		}
		warnings = append(warnings, p)
	}
	return warnings
}
