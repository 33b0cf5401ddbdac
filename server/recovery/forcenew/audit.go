package forcenew

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/crossshard"
)

// maxListedPartial limits the partial transactions that a plan lists.
const maxListedPartial = 20

// Tracer calls Disk.Trace on a host.
type Tracer func(ctx context.Context, host uint64, req *kvdpb.TraceRequest) (*kvdpb.TraceResponse, error)

var errOlderRelease = errors.New("a surviving member runs an older release, which cannot verify its replicas: " +
	"restart all surviving members with this release, which needs no quorum")

// Audit completes the plan. It verifies the replicas that the plan builds on, and replaces those
// that are corrupt. It then decides the undecided commits, and plans the revert of the partial
// ones. If that cannot be exact, the plan says so, and follows choice.
func (p *Plan) Audit(ctx context.Context, trace Tracer, choice kvdpb.PartialChoice) error {
	verified := map[*kvdpb.ReplicaSurvey]bool{}
	for audited := false; ; {
		switch corrupt, err := p.verify(ctx, trace, verified); {
		case err != nil:
			return err
		case corrupt:
			next, err := p.plan()
			if err != nil {
				return err
			}
			*p, audited = *next, false
			continue
		case audited: // a revert may have added shards to rebuild, which are verified by now
			return nil
		}
		for _, c := range p.clusters {
			if err := c.audit(ctx, trace, choice); err != nil {
				return c.wrap(err)
			}
		}
		if err := p.rebuild(); err != nil {
			return err
		}
		audited = true
	}
}

// ask sends each host one request about those of the pieces whose best replica it has.
func (c *clusterPlan) ask(ctx context.Context, trace Tracer, pieces []*piece,
	add func(*kvdpb.TraceRequest, *piece), take func([]*piece, *kvdpb.TraceResponse) error,
) error {
	byHost := map[uint64][]*piece{}
	for _, p := range pieces {
		byHost[p.group.best.host] = append(byHost[p.group.best.host], p)
	}
	for _, host := range slices.Sorted(maps.Keys(byHost)) {
		req := &kvdpb.TraceRequest{Cluster: c.number, Replicas: map[uint64]uint64{}}
		for _, p := range byHost[host] {
			add(req, p)
		}
		resp, err := trace(ctx, host, req)
		if err == nil {
			err = take(byHost[host], resp)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// where returns the pieces that have data and meet a condition.
func (c *clusterPlan) where(condition func(*piece) bool) []*piece {
	return slices.DeleteFunc(slices.Clone(c.pieces), func(p *piece) bool { return p.offer == nil || !condition(p) })
}

// verify reads the sources of the new shards in full, and records their corruption in the surveys.
// A forced recovery has no other replica to choose.
func (p *Plan) verify(ctx context.Context, trace Tracer, verified map[*kvdpb.ReplicaSurvey]bool) (corrupt bool, _ error) {
	for _, c := range p.clusters {
		sources := c.where(func(x *piece) bool {
			return !p.forced && (x.Source != 0 || c.unreadable) && x.group.best.Problem == "" && !verified[x.group.best.ReplicaSurvey]
		})
		add := func(req *kvdpb.TraceRequest, x *piece) { req.Verify = append(req.Verify, x.rebuild()) }
		err := c.ask(ctx, trace, sources, add, func(asked []*piece, resp *kvdpb.TraceResponse) error {
			if len(resp.Problems) != len(asked) {
				return errOlderRelease
			}
			for i, x := range asked {
				r := x.group.best.ReplicaSurvey
				verified[r], r.Problem = true, cmp.Or(r.Problem, resp.Problems[i])
				corrupt = corrupt || r.Problem != ""
			}
			return nil
		})
		if err != nil {
			return false, c.wrap(err)
		}
	}
	return corrupt, nil
}

// audit decides the cluster's undecided commits, and plans the revert of its partial ones.
func (c *clusterPlan) audit(ctx context.Context, trace Tracer, choice kvdpb.PartialChoice) error {
	if !c.lossy() || c.old.Standby != nil {
		return nil
	}
	s := c.summary
	found, err := c.findPartial(ctx, trace)
	if err != nil {
		return err
	}
	s.PartialCount, s.Partial = uint64(len(found.Partial)), found.Partial[:min(len(found.Partial), maxListedPartial)]
	if whole := found.Whole(); whole != math.MaxInt64 {
		// The history still has the partial commits that an earlier recovery has reverted.
		for _, p := range c.where(func(p *piece) bool { return len(p.group.best.Reverted) > 0 }) {
			whole = min(whole, max(p.group.best.Reverted[0].First-1, 1))
		}
		s.UndoRevision, s.UncheckedRevision = whole, found.Unchecked
	}
	if found.Unchecked == 0 {
		s.Reverted, err = c.planRevert(ctx, trace, found.Revisions())
	}
	switch {
	case errors.Is(err, errOlderRelease) || ctx.Err() != nil:
		return cmp.Or(ctx.Err(), err)
	case err != nil:
		s.Inexact, c.unreadable = "their keys cannot be read: "+err.Error(), true
	case c.reshaped:
		s.Inexact = fmt.Sprintf("a replica has missed a split or merge, so the commits from revision %d to %d cannot be checked",
			found.Checked+1, found.Unchecked)
	case found.Unchecked != 0:
		s.Inexact = fmt.Sprintf("the Raft logs no longer have the commits from revision %d to %d", found.Checked+1, found.Unchecked)
	case s.Reverted.Compacted:
		s.Inexact = "the history before them is compacted"
	case s.Reverted.Overwritten != nil:
		key, _ := keyspace.UserKey(s.Reverted.Overwritten)
		s.Inexact = fmt.Sprintf("a later write has changed the key %q", key)
	default:
		return nil
	}
	s.Choice = choice
	if s.UndoRevision != 0 && choice != kvdpb.PartialChoice_PARTIAL_KEEP {
		rewind, err := c.planRevert(ctx, trace, []*kvdpb.RevisionSpan{{First: s.UndoRevision + 1, Last: math.MaxInt64}})
		if err == nil && !rewind.Compacted {
			s.Rewind = rewind
		}
	}
	if choice == kvdpb.PartialChoice_PARTIAL_REWIND {
		if s.Rewind != nil {
			s.Reverted = s.Rewind
			return nil
		}
		s.Choice = kvdpb.PartialChoice_PARTIAL_REFUSE
	}
	s.Reverted, c.reverted = nil, nil
	for _, p := range c.pieces {
		p.revert = nil
	}
	return ctx.Err()
}

// findPartial merges the traces of the best replicas, and gives each piece its decisions.
func (c *clusterPlan) findPartial(ctx context.Context, trace Tracer) (crossshard.Findings, error) {
	// Only a commit that is newer than a stale range, or undecided somewhere, is of interest.
	oldest := int64(math.MaxInt64)
	for _, p := range c.where(func(p *piece) bool { return !p.complete || len(p.group.best.Undecided) > 0 }) {
		oldest = min(oldest, p.revision)
	}
	txns, ends := traces{}, map[uint64]*kvdpb.ShardTrace{}
	add := func(req *kvdpb.TraceRequest, p *piece) {
		req.Revision, req.Replicas[p.group.best.Shard] = oldest, p.group.best.Replica
	}
	endOf := map[*piece]*kvdpb.ShardTrace{}
	isBest := func(p *piece) bool { return p.group == c.groups[p.group.best.Shard] }
	take := func(asked []*piece, resp *kvdpb.TraceResponse) error {
		for _, t := range resp.Txns {
			txns.add(t)
		}
		for _, end := range resp.Shards {
			if end.Horizon == nil {
				return errOlderRelease
			}
			for _, p := range asked {
				if p.group.best.Shard != end.Shard {
					continue
				}
				endOf[p] = end
				if isBest(p) {
					ends[end.Shard] = end
				}
			}
		}
		return nil
	}
	err := c.ask(ctx, trace, c.where(isBest), add, take)
	// A request can name only one replica of each shard.
	for _, p := range c.where(func(p *piece) bool { return !isBest(p) }) {
		err = cmp.Or(err, c.ask(ctx, trace, []*piece{p}, add, take))
	}
	if err != nil {
		return crossshard.Findings{}, err
	}
	survivors := make(crossshard.Survivors, len(c.pieces))
	for i, p := range c.pieces {
		r := &survivors[i]
		r.Start, r.Complete, r.Prepared = p.Start, p.offer == nil || p.complete, map[string]bool{}
		if p.offer == nil {
			continue // nothing brings back the parts in an empty range
		}
		end := endOf[p]
		r.Revision, r.Horizon, r.Partners = p.revision, c.horizonOf(end, ends), end.GetPartners()
		for _, id := range end.GetPrepared() {
			r.Prepared[string(id)] = !p.frozen()
		}
	}
	committed := txns.committed(survivors)
	for i, p := range c.pieces {
		for _, id := range slices.Sorted(maps.Keys(survivors[i].Prepared)) {
			p.decisions = append(p.decisions, &kvdpb.TxnDecision{Txn: []byte(id), Revision: committed[id].Record.GetRevision()})
		}
		slices.SortStableFunc(p.decisions, func(a, b *kvdpb.TxnDecision) int { return cmp.Compare(a.Revision, b.Revision) })
	}
	c.audited = true
	found := survivors.Audit(committed)
	c.doubtReshaped(&found, endOf)
	return found, nil
}

// horizonOf returns the revision up to which a shard may have commits that no trace shows. The
// first commits of a shard that was split off are in its parent's log.
func (c *clusterPlan) horizonOf(end *kvdpb.ShardTrace, ends map[uint64]*kvdpb.ShardTrace) int64 {
	if end.GetWhole() {
		parent := ends[c.groups[end.Shard].best.Range.Parent]
		if slices.Contains(parent.GetChildren(), end.Shard) {
			return min(end.GetHorizon(), c.horizonOf(parent, ends))
		}
	}
	return end.GetHorizon()
}

// planRevert makes the pieces revert the changes at the given revisions, and returns the effect.
func (c *clusterPlan) planRevert(ctx context.Context, trace Tracer, revisions []*kvdpb.RevisionSpan) (*kvdpb.Revert, error) {
	c.reverted = revisions
	for _, p := range c.pieces {
		p.revert = nil
	}
	candidates := c.where(func(p *piece) bool {
		spans := union(p.group.best.Reverted, revisions)
		return len(spans) > 0 && (p.revision >= spans[0].First || len(p.decisions) > 0)
	})
	add := func(req *kvdpb.TraceRequest, p *piece) {
		p.revert = union(p.group.best.Reverted, revisions)
		req.Rehearse = append(req.Rehearse, p.rebuild())
	}
	effects := map[*piece]*kvdpb.Revert{}
	err := c.ask(ctx, trace, candidates, add, func(asked []*piece, resp *kvdpb.TraceResponse) error {
		if len(resp.Reverts) != len(asked) {
			return errOlderRelease
		}
		for i, p := range asked {
			effects[p] = resp.Reverts[i]
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	sum := &kvdpb.Revert{}
	for _, p := range candidates {
		r := effects[p]
		if r.Count == 0 {
			p.revert = nil
		}
		if r.Overwritten != nil {
			sum.Overwritten = r.Overwritten
		}
		sum.Count, sum.Compacted = sum.Count+r.Count, sum.Compacted || r.Compacted
		crossshard.AddKeys(sum, shard.MaxListedBytes, r.Keys...)
	}
	return sum, nil
}

// union returns the sorted, disjoint spans that cover a and b.
func union(a, b []*kvdpb.RevisionSpan) (all []*kvdpb.RevisionSpan) {
	byFirst := func(x, y *kvdpb.RevisionSpan) int { return cmp.Compare(x.First, y.First) }
	for _, s := range slices.SortedFunc(slices.Values(slices.Concat(a, b)), byFirst) {
		if n := len(all); n > 0 && all[n-1].Last >= s.First {
			all[n-1].Last = max(all[n-1].Last, s.Last)
		} else {
			all = append(all, &kvdpb.RevisionSpan{First: s.First, Last: s.Last})
		}
	}
	return all
}
