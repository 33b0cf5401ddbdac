package forcenew

import (
	"slices"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/crossshard"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// mergeAndSplit is the least by which a merge and a later split raise the generation of a key.
const mergeAndSplit = 2

// doubtReshaped marks the revisions as unchecked at which two pieces may have been in one shard,
// and which only one of them has. Traces do not show the transactions within a shard.
func (c *clusterPlan) doubtReshaped(found *crossshard.Findings, ends map[*piece]*kvdpb.ShardTrace) {
	all := c.where(func(*piece) bool { return true })
	// These shards may have been merged and split again without the cluster state showing it.
	unknown := map[*piece]bool{}
	for _, p := range all {
		unknown[p] = p.held.Generation >= c.generationOf(p.span())+mergeAndSplit
	}
	for _, stale := range c.where(func(p *piece) bool { return !p.complete && !c.wasRebuilt(p) }) {
		held, has := shardstate.SpanOf(stale.held), max(stale.revision, 1)
		merged := stale.held.Generation + mergeAndSplit
		superseded := c.generationOf(held) >= merged
		for _, newer := range all {
			split := newer.held.Generation > stale.held.Generation && held.Overlaps(shardstate.SpanOf(newer.held))
			rejoined := newer.held.Generation >= merged && (superseded || unknown[newer])
			upto := newer.revision
			if end := ends[newer]; end != nil && len(end.Children) == 0 {
				upto = min(upto, end.GetHorizon()) // without a split, the log has only its keys
			}
			if (split || rejoined) && has < upto {
				found.Checked, found.Unchecked, c.reshaped = min(found.Checked, has), max(found.Unchecked, upto), true
			}
		}
	}
}

// generationOf returns the highest generation that the cluster state has for any of the keys.
func (c *clusterPlan) generationOf(keys keyspace.Span) (generation uint64) {
	for _, d := range c.old.Shards {
		if shardstate.SpanOf(d).Overlaps(keys) {
			generation = max(generation, d.Generation)
		}
	}
	return generation
}

// wasRebuilt reports whether a piece comes from a store that an earlier recovery has replaced and
// kept. That recovery has audited the data, and has raised the generations without a merge.
func (c *clusterPlan) wasRebuilt(p *piece) bool {
	return slices.ContainsFunc(c.old.Shards, func(d *kvdpb.Descriptor) bool {
		return d.Restored && d.Parent == 0 && d.Shard > p.held.Shard && shardstate.SpanOf(d).Overlaps(p.span())
	})
}
