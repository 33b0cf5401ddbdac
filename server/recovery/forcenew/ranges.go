package forcenew

import (
	"bytes"
	"cmp"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// offer is a key range for which a group's best replica has data: the shard's own range, or the
// frozen range of its unfinished split.
type offer struct {
	group    *group
	held     *kvdpb.Descriptor
	revision int64
	// complete means that the data includes every acknowledged write.
	complete bool
}

func (o *offer) frozen() bool { return o.held == o.group.best.Child }

// piece is one key range of the recovered cluster. offer is nil if the range is empty.
type piece struct {
	*kvdpb.RecoveredRange
	*offer
	// shard is the range's descriptor after the recovery.
	shard *kvdpb.Descriptor
	// decisions holds the outcomes of the range's undecided commits, and revert the revisions whose
	// changes are reverted.
	decisions []*kvdpb.TxnDecision
	revert    []*kvdpb.RevisionSpan
}

func (p *piece) span() keyspace.Span { return keyspace.Span{Start: p.Start, End: p.End} }

// whole reports whether the piece is exactly the range of a surviving shard.
func (p *piece) whole() bool { return !p.frozen() && p.span().Equal(shardstate.SpanOf(p.held)) }

// offers lists the surviving data, newest first. Each split and merge gives its keys a higher
// generation, so the first offer that contains a key has that key's newest data.
func (c *clusterPlan) offers() (all []*offer) {
	var frozen, older []*offer
	for _, id := range slices.Sorted(maps.Keys(c.groups)) {
		g := c.groups[id]
		if g.best == nil {
			continue
		}
		r := g.best
		// Later writes may have gone to the shard that has taken over the keys.
		replaced := slices.Contains(c.old.Dead, id) || r.SurrenderedTo != 0 && !c.groups[r.SurrenderedTo].hasQuorum()
		all = append(all, &offer{g, r.Range, r.Revision, g.quorum && !replaced})
		if r.Child != nil {
			unborn := c.summary.StateIntact && c.described[r.Child.Shard].GetPhase() == kvdpb.Descriptor_SEEDING
			frozen = append(frozen, &offer{g, r.Child, r.ChildRevision, g.quorum && unborn})
		}
		older = append(older, g.olderOffers()...)
	}
	all = append(all, frozen...) // a child's own replicas are newer than its keys in the parent
	all = append(all, older...)
	slices.SortStableFunc(all, func(a, b *offer) int { return cmp.Compare(b.held.Generation, a.held.Generation) })
	return all
}

// olderOffers lists the data of the intact replicas that lag behind a split, newest first. They
// still have keys that the best replica has given away. Each one forms a group without quorum.
func (g *group) olderOffers() (all []*offer) {
	generation := g.best.Range.Generation
	rest := slices.DeleteFunc(slices.Clone(g.replicas), func(r *replica) bool { return r == g.best || !r.hasData || r.Problem != "" })
	for len(rest) > 0 {
		r := newGroup(rest).best
		rest = slices.DeleteFunc(rest, func(other *replica) bool { return other == r })
		alone := &group{replicas: []*replica{r}, best: r}
		if r.Range.Generation < generation {
			all = append(all, &offer{alone, r.Range, r.Revision, false})
		}
		if r.Child != nil && r.Child.Generation <= generation { // a later split was never committed
			all = append(all, &offer{alone, r.Child, r.ChildRevision, false})
		}
	}
	return all
}

func (g *group) hasQuorum() bool { return g != nil && g.quorum }

// divide covers the key space with the newest data of each key. The surviving shards need not agree
// with each other or with the cluster state, because each log may end at a different time.
func (c *clusterPlan) divide() {
	offers := c.offers()
	bounds := [][]byte{keyspace.Min(), keyspace.Max()}
	for _, o := range offers {
		bounds = append(bounds, o.held.Start, o.held.End)
	}
	slices.SortFunc(bounds, bytes.Compare)
	bounds = slices.CompactFunc(bounds, bytes.Equal)
	var last *piece
	for i, start := range bounds[:len(bounds)-1] {
		var newest *offer
		if at := slices.IndexFunc(offers, func(o *offer) bool { return shardstate.SpanOf(o.held).Contains(start) }); at >= 0 {
			newest = offers[at]
		}
		if last == nil || last.offer != newest {
			last = &piece{RecoveredRange: &kvdpb.RecoveredRange{Start: start}, offer: newest}
			c.pieces, c.summary.Ranges = append(c.pieces, last), append(c.summary.Ranges, last.RecoveredRange)
		}
		last.End = bounds[i+1]
	}
	for _, p := range c.pieces {
		switch {
		case p.offer == nil:
			p.Outcome = kvdpb.RecoveredRange_EMPTY
		case !p.complete:
			at, _ := clusterstate.TimesOf(c.old).Of(p.revision)
			p.Outcome, p.Revision, p.UnixMillis = kvdpb.RecoveredRange_STALE, p.revision, at.UnixMillis
		}
	}
	for _, p := range c.pieces {
		if p.Outcome == kvdpb.RecoveredRange_INTACT && !p.frozen() {
			c.noteUndecided(p)
		}
		c.noteCorrupt(p)
	}
}

// noteCorrupt lists the replicas of a piece's keys that cannot be trusted.
func (c *clusterPlan) noteCorrupt(p *piece) {
	for _, id := range slices.Sorted(maps.Keys(c.groups)) {
		for _, r := range c.groups[id].replicas {
			used := p.offer != nil && r == p.group.best
			if r.Problem != "" && (used || shardstate.SpanOf(cmp.Or(r.Range, c.described[id])).Overlaps(p.span())) {
				p.Corrupt = append(p.Corrupt, &kvdpb.CorruptReplica{Host: r.host, Problem: r.Problem, Used: used})
			}
		}
	}
}

// noteUndecided warns of the commits that an intact range will abort if a damaged range lacks its
// part. Such a commit may have been acknowledged.
func (c *clusterPlan) noteUndecided(p *piece) {
	damaged := func(key []byte) bool {
		return slices.ContainsFunc(c.pieces, func(o *piece) bool { return o.Outcome != kvdpb.RecoveredRange_INTACT && o.span().Contains(key) })
	}
	for _, t := range p.group.best.Undecided {
		if first := cmp.Or(t.FirstRevision, p.revision+1); damaged(t.Anchor) || slices.ContainsFunc(t.Participants, damaged) {
			p.UndecidedFrom = min(first, cmp.Or(p.UndecidedFrom, first))
		}
	}
}

// describe gives each piece its descriptor: that of its shard if the shard can continue, and
// otherwise that of a new shard. It records the shards in next.
func (c *clusterPlan) describe(next *clusterstate.Recovery) {
	next.NextShard = c.old.NextShard
	var generation uint64
	for _, d := range c.old.Shards {
		generation = max(generation, d.Generation, d.Merge.GetGeneration())
	}
	for id, g := range c.groups {
		next.NextShard = max(next.NextShard, id+1)
		for _, r := range g.replicas {
			next.NextShard = max(next.NextShard, r.Child.GetShard()+1)
			generation = max(generation, r.Range.GetGeneration(), r.Child.GetGeneration())
			next.Highest, next.Compacted = max(next.Highest, r.HighestRevision), max(next.Compacted, r.CompactRevision)
		}
	}
	for _, p := range c.pieces {
		if p.shard = c.keep(p); p.shard == nil {
			only := &kvdpb.Replica{Member: c.leader.Member, Replica: 1}
			if p.offer != nil {
				only.Member, p.Source = p.group.best.member, p.group.best.host
			}
			p.shard = &kvdpb.Descriptor{
				Shard: next.NextShard, Start: p.Start, End: p.End, Generation: generation + 1, Restored: p.offer != nil,
				Replicas: []*kvdpb.Replica{only}, Initial: []*kvdpb.Replica{proto.CloneOf(only)},
				SplitAutomatically: slices.ContainsFunc(c.old.Shards, func(d *kvdpb.Descriptor) bool {
					return d.SplitAutomatically && bytes.Equal(d.Start, p.Start)
				}),
			}
			next.NextShard, next.Needed = next.NextShard+1, append(next.Needed, only.Member)
		}
		next.Shards = append(next.Shards, p.shard)
	}
}

// keep returns the descriptor with which a piece's Raft group continues, or nil if the group must
// be replaced. The replicas that are gone are marked as leaving, so the shard's owner removes them.
func (c *clusterPlan) keep(p *piece) *kvdpb.Descriptor {
	if p.offer == nil || !p.complete || !p.whole() || len(p.revert) > 0 {
		return nil
	}
	if len(p.decisions) > 0 && c.count(kvdpb.RecoveredRange_EMPTY) > 0 {
		return nil // an empty shard would tell it to abort a commit that other shards have applied
	}
	g := p.group
	d := c.described[g.best.Shard]
	if d == nil || d.Phase != kvdpb.Descriptor_LIVE || d.Merge != nil || d.Generation != p.held.Generation ||
		!p.span().Equal(shardstate.SpanOf(d)) || !g.settled() || !g.matches(d) {
		return nil
	}
	d = proto.CloneOf(d)
	var gone, rest []*kvdpb.Replica
	for _, r := range d.Replicas {
		joins := r.Joining && c.members[r.Member] != nil && !slices.Contains(g.best.Voters, r.Replica)
		// If the cluster state has lost changes, the group may already have removed the replica.
		if (joins || g.runs(r.Replica)) && !slices.Contains(g.best.Removed, r.Replica) {
			rest = append(rest, r)
			continue
		}
		r.Leaving, r.Joining, r.Rebuild, r.Replaces = true, false, false, 0
		gone = append(gone, r)
	}
	// The owner works through the list in order, and the other changes may need these removals.
	d.Replicas, d.Config = append(gone, rest...), d.Config+1
	for _, r := range d.Replicas {
		d.NextReplica = max(d.NextReplica, r.Replica+1)
	}
	for _, id := range g.best.Removed {
		d.NextReplica = max(d.NextReplica, id+1)
	}
	return d
}
