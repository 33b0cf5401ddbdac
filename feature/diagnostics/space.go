package diagnostics

import (
	"bytes"
	"context"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/multiraft/peer/poll"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// surveyRows is the approximate number of rows that one request samples across all members.
	// surveyBytes limits the bytes that each member reads for it.
	surveyRows  = 1 << 20
	surveyBytes = 256 << 20
	// minRows is the minimum sample size per shard, regardless of the number of shards.
	minRows = 256
	// maxUses limits the number of key prefixes, and the number of Kubernetes resource kinds, in a
	// space usage response to another member.
	maxUses = 1000
)

// Space reports the disk usage of the whole cluster. The caller must fill in the request's
// defaults.
func (i *Insight) Space(ctx context.Context, req *kvdpb.SpaceRequest) (*kvdpb.SpaceResponse, error) {
	span := keyspace.Below(keyspace.User(req.Prefix))
	view := i.cfg.View()
	var open []*kvdpb.Descriptor
	for _, d := range view.Map.Live() {
		if span.Overlaps(keyspace.Span{Start: d.Start, End: d.End}) {
			open = append(open, d)
		}
	}
	sum := newUsage(maxUses)
	resp := &kvdpb.SpaceResponse{}
	failed := map[uint64]bool{}
	shards := uint64(max(len(open), 1))
	for len(open) > 0 {
		queries := map[uint64]*kvdpb.SpaceSurveyRequest{}
		var queried []*kvdpb.Member
		for _, d := range open {
			member := i.holder(d, failed)
			if member == 0 {
				resp.MissingShards++
				continue
			}
			q := queries[member]
			if q == nil {
				q = &kvdpb.SpaceSurveyRequest{Prefix: req.Prefix, Limit: maxUses}
				queries[member] = q
				queried = append(queried, &kvdpb.Member{Id: member, Name: view.Peer(member).GetName()})
			}
			q.Shards = append(q.Shards, d.Shard)
		}
		silent, err := poll.All(ctx, queried, func(member uint64) (*kvdpb.SpaceResponse, error) {
			q := queries[member]
			q.Rows = surveyRows * uint64(len(q.Shards)) / shards
			return poll.Query(ctx, i.members, member, q, i.local.Space, kvdpb.InsightsClient.Space)
		}, func(_ *kvdpb.Member, part *kvdpb.SpaceResponse) {
			sum.merge(part)
			resp.Estimated = resp.Estimated || part.Estimated
			resp.DiskBytes += part.DiskBytes
			resp.MissingShards += part.MissingShards
		})
		if err != nil {
			return nil, err
		}
		// Retry the shards of unresponsive members on other replicas.
		open = nil
		for _, m := range silent {
			failed[m.MemberId] = true
			for _, id := range queries[m.MemberId].Shards {
				open = append(open, view.Map.ByID(id))
			}
		}
		resp.Silent = append(resp.Silent, silent...)
	}
	// A concurrent split or merge may have moved keys out of or into the shards that were surveyed.
	sameRange := func(a, b *kvdpb.Descriptor) bool { return a.Shard == b.Shard && a.Generation == b.Generation }
	resp.Estimated = resp.Estimated || !slices.EqualFunc(view.Map.Live(), i.cfg.View().Map.Live(), sameRange)
	sum.writeTo(resp, int(req.Limit))
	return resp, nil
}

// holder returns the member to query about a shard, preferring this member, or 0 if there is none.
func (i *Insight) holder(d *kvdpb.Descriptor, silent map[uint64]bool) uint64 {
	if i.local.readable(d.Shard) != nil && !silent[i.cfg.Member] {
		return i.cfg.Member
	}
	for _, r := range d.Replicas {
		if r.Member != i.cfg.Member && !r.Joining && !silent[r.Member] {
			return r.Member
		}
	}
	return 0
}

func (s *service) readable(shard uint64) *mvcc.Store {
	if s.cfg.Quarantined(shard) {
		return nil
	}
	return s.cfg.Store(shard)
}

// Space implements kvdpb.InsightsServer. It estimates the space usage of this member's replicas of
// the requested shards by sampling their keys. Only one survey runs at a time.
func (s *service) Space(ctx context.Context, req *kvdpb.SpaceSurveyRequest) (*kvdpb.SpaceResponse, error) {
	if req.Limit == 0 || req.Limit > maxUses || req.Rows > surveyRows {
		return nil, status.Error(codes.InvalidArgument, "kvd: the survey exceeds the limit for requests between members")
	}
	select {
	case s.surveying <- struct{}{}:
		defer func() { <-s.surveying }()
	case <-ctx.Done():
		return nil, status.FromContextError(ctx.Err()).Err()
	}
	resp := &kvdpb.SpaceResponse{}
	sum := newUsage(maxUses)
	all := s.parts(req)
	resp.MissingShards = uint32(len(req.Shards) - len(all))
	var size int64
	for _, p := range all {
		size += p.size
	}
	for _, p := range all {
		resp.DiskBytes += p.size
		share := 1 / float64(len(all))
		if size > 0 {
			share = float64(p.size) / float64(size)
		}
		sum.next()
		sn := p.store.NewSnapshot()
		exact, err := sn.Survey(ctx, p.span, max(int(share*float64(req.Rows)), minRows), int(share*surveyBytes), func(row *mvcc.Surveyed, weight float64) {
			sum.add(req.Prefix, row, weight)
		})
		sn.Close()
		if err != nil {
			if ctx.Err() != nil {
				return nil, status.FromContextError(ctx.Err()).Err()
			}
			// The replica was closed or is damaged.
			resp.MissingShards++
			continue
		}
		resp.Estimated = resp.Estimated || !exact
	}
	sum.writeTo(resp, int(req.Limit))
	return resp, nil
}

// part is the key span of one shard's store that a space usage request samples.
type part struct {
	store *mvcc.Store
	span  keyspace.Span
	// size is the span's size on disk. For a whole shard it includes the memtables.
	size int64
}

func (s *service) parts(req *kvdpb.SpaceSurveyRequest) (all []part) {
	below := keyspace.Below(keyspace.User(req.Prefix))
	placed := s.cfg.View().Map
	for _, id := range req.Shards {
		d, store := placed.ByID(id), s.readable(id)
		if d == nil || store == nil {
			continue
		}
		whole := keyspace.Span{Start: d.Start, End: d.End}
		p := part{store: store, span: whole.Intersect(below)}
		if bytes.Equal(p.span.Start, whole.Start) && p.span.Equal(whole.Intersect(keyspace.Users())) {
			p.size = store.Sizes().LiveBytes
		} else {
			// Ignore the error. The size is then 0, which only means that the minimum number of
			// keys is sampled from this span.
			p.size, _ = store.SpanBytes(p.span)
		}
		all = append(all, p)
	}
	return all
}
