package diagnostics

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/logging"
	"github.com/kvd-io/kvd/multiraft/peer/poll"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// maxActivity is the maximum number of entries that one member may request from another.
const maxActivity = 1000

// Requests returns the slowest recent requests and the busiest clients and users, over all members.
// The caller must fill in the request's defaults.
func (i *Insight) Requests(ctx context.Context, req *kvdpb.RequestsRequest) (*kvdpb.RequestsResponse, error) {
	view := i.cfg.View()
	resp := &kvdpb.RequestsResponse{}
	clients, users := poll.Traffic{}, poll.Traffic{}
	// parts holds the latency breakdowns that shard owners report for writes, by shard and
	// revision.
	type write struct {
		shard    uint64
		revision int64
	}
	parts := map[write][]*kvdpb.RequestPart{}
	query := &kvdpb.ActivityRequest{Limit: maxActivity}
	silent, err := poll.All(ctx, view.Members, func(member uint64) (*kvdpb.ActivityResponse, error) {
		return poll.Query(ctx, i.members, member, query, i.local.Activity, kvdpb.InsightsClient.Activity)
	}, func(_ *kvdpb.Member, a *kvdpb.ActivityResponse) {
		resp.Slowest = append(resp.Slowest, a.Slowest...)
		for _, c := range a.Clients {
			clients.Add(c.Address, c.Traffic)
		}
		for _, u := range a.Users {
			users.Add(u.User, u.Traffic)
		}
		for _, w := range a.Writes {
			parts[write{w.Shard, w.Revision}] = w.Parts
		}
	})
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(resp.Slowest, func(a, b *kvdpb.SlowRequest) int { return cmp.Compare(b.Seconds, a.Seconds) })
	resp.Slowest = resp.Slowest[:min(len(resp.Slowest), int(req.Limit))]
	for _, s := range resp.Slowest {
		s.GatewayMemberName, s.OwnerMemberName = name(view, s.GatewayMemberId), name(view, s.OwnerMemberId)
		// Attach the owner's latency breakdown only to writes. A read may have the same shard and
		// revision as a write, and must not get that write's breakdown.
		known := parts[write{s.Shard, s.Revision}]
		if s.Shard != 0 && known != nil && !strings.HasPrefix(s.Method, "Range") && sum(known) <= s.Seconds {
			s.Parts = append(slices.Clip(known), &kvdpb.RequestPart{Kind: kvdpb.RequestPart_ELSEWHERE, Seconds: s.Seconds - sum(known)})
		} else if s.Error == "" {
			s.Parts = []*kvdpb.RequestPart{{Kind: whole(s), Seconds: s.Seconds}}
		}
	}
	for _, c := range clients.Busiest(int(req.Limit)) {
		resp.BusiestClients = append(resp.BusiestClients, &kvdpb.ClientTraffic{Address: c, Traffic: clients[c]})
	}
	for _, u := range users.Busiest(int(req.Limit)) {
		resp.BusiestUsers = append(resp.BusiestUsers, &kvdpb.UserTraffic{User: u, Traffic: users[u]})
	}
	resp.Silent = silent
	return resp, nil
}

// whole chooses the latency category for a successful request for which no shard owner has reported
// a latency breakdown. The request's entire duration is counted in that category.
func whole(s *kvdpb.SlowRequest) kvdpb.RequestPart_Kind {
	switch {
	case s.Shard != 0:
		return kvdpb.RequestPart_SERVED
	case len(s.Key) > 0:
		return kvdpb.RequestPart_SEVERAL_SHARDS
	}
	return kvdpb.RequestPart_OPERATION
}

func sum(parts []*kvdpb.RequestPart) (seconds float64) {
	for _, p := range parts {
		seconds += p.Seconds
	}
	return seconds
}

func name(v *clusterstate.View, member uint64) string { return v.Member(member).GetName() }

// Activity implements kvdpb.InsightsServer.
func (s *service) Activity(_ context.Context, req *kvdpb.ActivityRequest) (*kvdpb.ActivityResponse, error) {
	if req.Limit == 0 || req.Limit > maxActivity {
		return nil, errTooMuch
	}
	a := s.cfg.Activity(int(req.Limit))
	writes := s.cfg.Slowest(time.Now())
	slices.SortFunc(writes, func(a, b logging.SlowestEntry[shard.SlowWrite]) int { return cmp.Compare(b.Took, a.Took) })
	for _, w := range writes[:min(len(writes), int(req.Limit))] {
		one := &kvdpb.SlowRequest{Shard: w.What.Shard, Revision: w.What.Revision}
		for _, part := range []struct {
			kind kvdpb.RequestPart_Kind
			took time.Duration
		}{{kvdpb.RequestPart_LATCHED, w.What.Latched}, {kvdpb.RequestPart_QUEUED, w.What.Queued}, {kvdpb.RequestPart_COMMITTED, w.What.Committed}} {
			one.Parts = append(one.Parts, &kvdpb.RequestPart{Kind: part.kind, Seconds: part.took.Seconds()})
		}
		a.Writes = append(a.Writes, one)
	}
	return a, nil
}

var errTooMuch = status.Error(codes.InvalidArgument, "kvd: the activity request exceeds the limit for requests between members")

// Watches returns the watches of all members, those that lag most first. The caller must fill in
// the request's defaults.
func (i *Insight) Watches(ctx context.Context, req *kvdpb.WatchesRequest) (*kvdpb.WatchesResponse, error) {
	view := i.cfg.View()
	resp := &kvdpb.WatchesResponse{}
	silent, err := poll.All(ctx, view.Members, func(member uint64) (*kvdpb.WatchesResponse, error) {
		return poll.Query(ctx, i.members, member, req, i.local.Watches, kvdpb.InsightsClient.Watches)
	}, func(m *kvdpb.Member, part *kvdpb.WatchesResponse) {
		for _, w := range part.Watches {
			w.MemberId, w.MemberName = m.Id, m.Name
		}
		resp.Watches = append(resp.Watches, part.Watches...)
		resp.Total += part.Total
	})
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(resp.Watches, func(a, b *kvdpb.WatchState) int {
		return cmp.Or(cmp.Compare(b.Behind, a.Behind), cmp.Compare(b.Phase, a.Phase), cmp.Compare(b.QueuedBytes, a.QueuedBytes))
	})
	resp.Watches = resp.Watches[:min(len(resp.Watches), int(req.Limit))]
	resp.Silent = silent
	return resp, nil
}

// Watches implements kvdpb.InsightsServer.
func (s *service) Watches(_ context.Context, req *kvdpb.WatchesRequest) (*kvdpb.WatchesResponse, error) {
	if req.Limit == 0 || req.Limit > maxActivity {
		return nil, errTooMuch
	}
	states, total := s.cfg.Watches(int(req.Limit))
	resp := &kvdpb.WatchesResponse{Total: uint64(total)}
	for _, w := range states {
		resp.Watches = append(resp.Watches, &kvdpb.WatchState{
			Client: w.Client, User: w.User, Id: w.ID, Key: w.Key, RangeEnd: w.RangeEnd, Phase: kvdpb.WatchState_Phase(w.Phase),
			Behind: w.Behind, QueuedBytes: w.Queued, Seconds: w.Open.Seconds(),
		})
	}
	return resp, nil
}
