package health

import (
	"context"
	"math"
	"sync"
	"time"

	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/internal/net/poll"
	"github.com/kvd-io/kvd/internal/store/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// spaceTimeout limits the wait for one member's report on its disk.
const spaceTimeout = 2 * time.Second

// measureSpace implements placement.Config.Space for the host cluster.
func (h *Health) measureSpace(ctx context.Context) *replication.Space {
	v := h.c.Placement.View()
	s := &replication.Space{
		Disks: map[uint64]replication.Disk{}, Shards: map[uint64]int64{}, Held: map[replication.Copy]int64{}, Stuck: map[replication.Copy]bool{},
	}
	var tenants sync.WaitGroup
	defer tenants.Wait()
	// The tenants' sizes matter only before the replica count rises.
	if len(v.Tenants()) > 0 && len(v.Members) >= replication.Large && !replication.Exceeds(v.Map.Live(), clusterstate.DefaultReplicas) {
		tenants.Go(func() { s.Tenants = h.sources.Tenants.Sizes(ctx) })
	}
	infos, _, _ := h.c.Router.Shards(ctx) // fails only if there are no shards
	for _, i := range infos {
		if i.Status == nil {
			continue
		}
		s.Shards[i.Descriptor.Shard] = i.Status.SizeBytes
		for _, r := range i.Descriptor.Replicas {
			held := i.Status.SizeBytes
			if r.Joining {
				held = i.Joining.GetSizeBytes()
			}
			s.Held[replication.Copy{Shard: i.Descriptor.Shard, Member: r.Member}] = held
		}
	}
	members := poll.Members[kvdpb.ConditionsClient]{
		Self: h.c.Identity.Member, Alive: h.c.Alive, Conn: h.c.Conn, Client: kvdpb.NewConditionsClient,
		Timeout: timeutil.ScaleTimeout(spaceTimeout, h.c.Config.ElectionTimeout),
	}
	silent, _ := poll.All(ctx, v.Members, func(member uint64) (*kvdpb.MemberReport, error) {
		return poll.Ask(ctx, members, member, &kvdpb.ReportRequest{}, h.condition.Report, kvdpb.ConditionsClient.Report)
	}, func(m *kvdpb.Member, report *kvdpb.MemberReport) { addReport(s, m.Id, report) })
	for _, m := range silent {
		if m.OlderRelease {
			addReport(s, m.MemberId, &kvdpb.MemberReport{})
		}
	}
	return s
}

// addReport records a member's disk and its copies in progress. A member that has no way to measure
// its disk accepts any copy.
func addReport(s *replication.Space, member uint64, report *kvdpb.MemberReport) {
	disk := replication.Disk{Free: math.MaxInt64, Stored: report.StoreBytes, Quota: report.QuotaBytes}
	if len(report.Disks) > 0 { // the first disk has the data directory
		disk.Free = report.Disks[0].Free - report.Disks[0].Reserve
	}
	s.Disks[member] = disk
	for _, c := range report.Copies {
		if key := (replication.Copy{Shard: c.Shard, Member: member}); c.Tenant == "" {
			s.Held[key] += c.DoneBytes
			s.Stuck[key] = c.Waiting != "" && max(c.TotalBytes, s.Shards[c.Shard])-c.DoneBytes > disk.Free
		}
	}
}
