package router

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// treeShardTimeout is how long a tree listing waits for an unavailable shard before it skips
	// the shard. Once a page has skipped one shard, it waits only treeShortTimeout for each further
	// shard.
	treeShardTimeout = 2 * time.Second
	treeShortTimeout = 300 * time.Millisecond
	// maxGaps is the maximum number of unavailable shards that one page of a tree listing skips.
	maxGaps = 16
)

// Tree lists the children of a key prefix, like a directory listing, across all shards and at one
// revision. The caller must have filled in the request's defaults. Tree reads only keys within the
// spans in allowed, which must be sorted and must not overlap.
func (r *Router) Tree(ctx context.Context, req *kvdpb.TreeRequest, allowed []keyspace.Span) (*kvdpb.TreeResponse, error) {
	for try := 0; ; try++ {
		at, g, err := r.shardClient.readAt(ctx, req.Revision)
		if err != nil {
			return nil, clientError(err)
		}
		t := &tree{r: r.reads, req: req, p: readPoint{at: at, reading: g.Reading}, allowed: allowed, resp: &kvdpb.TreeResponse{Revision: at}}
		if err = t.page(ctx); err == nil {
			t.resp.Gaps = joinGaps(t.resp.Gaps)
			return t.resp, nil
		}
		if req.Revision > 0 || try == compactedRetries || !isCompacted(err) {
			return nil, clientError(err)
		}
	}
}

// tree builds one page of a tree listing.
type tree struct {
	r       *reader
	req     *kvdpb.TreeRequest
	p       readPoint
	allowed []keyspace.Span

	mu sync.Mutex
	// resp is the page that is being built. It needs mu, because the shards that hold one child's
	// keys are read in parallel, and each read may record a skipped shard in resp.Gaps.
	resp *kvdpb.TreeResponse
}

// page fills t.resp with the children of the prefix, shard by shard. A child is like a
// subdirectory, so its keys may span several shards. In that case, page counts the child's keys in
// all those shards before it continues with the next child.
func (t *tree) page(ctx context.Context) error {
	whole := keyspace.Below(keyspace.User(t.req.Prefix))
	rest := whole
	if len(t.req.From) > 0 {
		rest = rest.Intersect(keyspace.Span{Start: keyspace.User(t.req.From), End: keyspace.UserEnd()})
	}
	for !rest.Empty() && len(t.resp.Nodes) < int(t.req.Limit) && len(t.resp.Gaps) < maxGaps {
		span := t.permitted(rest)
		if span.Empty() {
			return nil
		}
		nodes, part, err := t.children(ctx, span, int(t.req.Limit)-len(t.resp.Nodes))
		if err != nil {
			if !t.skip(ctx, part, err) {
				return err
			}
			rest.Start = part.End
			continue
		}
		t.resp.Nodes = append(t.resp.Nodes, nodes...)
		rest.Start = part.End
		if len(nodes) == 0 {
			continue
		}
		last := nodes[len(nodes)-1]
		if _, inner := mvcc.ChildName(last.Name, t.req.Separator); !inner {
			continue
		}
		child := keyspace.Below(slices.Concat(whole.Start, last.Name))
		if beyond := rest.Intersect(child); !beyond.Empty() {
			if err := t.complete(ctx, last, beyond); err != nil {
				return err
			}
			rest.Start = child.End
		}
	}
	if next, ok := keyspace.UserKey(rest.Start); ok && !rest.Empty() && !t.permitted(rest).Empty() {
		t.resp.Next = next
	}
	return nil
}

// permitted returns the first part of span that the client is allowed to read.
func (t *tree) permitted(span keyspace.Span) keyspace.Span {
	for _, a := range t.allowed {
		if part := span.Intersect(a); !part.Empty() {
			return part
		}
	}
	return keyspace.Span{}
}

// complete finishes the totals of a tree entry (node) whose keys span several shards. span covers
// the entry's keys that are not counted yet. The shards are read in parallel.
func (t *tree) complete(ctx context.Context, node *kvdpb.TreeNode, span keyspace.Span) error {
	var spans []keyspace.Span
	for _, a := range t.allowed {
		pieces, ok := t.r.shardClient.routes.split(span.Intersect(a))
		if !ok {
			return errNoRoute
		}
		for _, p := range pieces {
			spans = append(spans, p.span)
		}
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxParallel)
	for _, span := range spans {
		group.Go(func() error { return t.add(ctx, node, span) })
	}
	return group.Wait()
}

// add counts the keys in span toward the totals of one entry (node) of a tree listing. All keys in
// span must belong to that entry.
func (t *tree) add(ctx context.Context, node *kvdpb.TreeNode, span keyspace.Span) error {
	for !span.Empty() {
		if t.gaps() >= maxGaps {
			t.mu.Lock()
			node.AtLeast, node.Estimated = true, true
			t.mu.Unlock()
			return nil
		}
		nodes, part, err := t.children(ctx, span, 1)
		skipped := err != nil && t.skip(ctx, part, err)
		if err != nil && !skipped {
			return err
		}
		t.mu.Lock()
		if skipped {
			node.AtLeast, node.Estimated = true, true
		}
		for _, n := range nodes {
			node.Children = true
			node.Keys += n.Keys
			node.Bytes += n.Bytes
			node.AtLeast, node.Estimated = node.AtLeast || n.AtLeast, node.Estimated || n.Estimated
		}
		t.mu.Unlock()
		span.Start = part.End
	}
	return nil
}

func (t *tree) gaps() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.resp.Gaps)
}

// skip records in the response's Gaps that the keys of an unreadable shard are missing from the
// listing. It returns false if err should fail the whole request instead.
func (t *tree) skip(ctx context.Context, part keyspace.Span, err error) bool {
	why := ""
	switch told := clientError(err); {
	case ctx.Err() != nil:
		return false
	case errors.Is(err, context.DeadlineExceeded), status.Code(told) == codes.DeadlineExceeded, status.Code(told) == codes.Unavailable:
		why = "the shard does not answer"
	case status.Code(told) == codes.DataLoss:
		why = status.Convert(told).Message()
	default:
		return false
	}
	gap := &kvdpb.TreeGap{Why: why}
	gap.Start, _ = keyspace.UserKey(part.Start)
	gap.End, _ = keyspace.UserKey(part.End)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.resp.Gaps = append(t.resp.Gaps, gap)
	return true
}

// joinGaps sorts the key ranges that a tree listing had to skip, and merges adjacent ranges that
// were skipped for the same reason.
func joinGaps(gaps []*kvdpb.TreeGap) []*kvdpb.TreeGap {
	slices.SortFunc(gaps, func(a, b *kvdpb.TreeGap) int { return bytes.Compare(a.Start, b.Start) })
	var joined []*kvdpb.TreeGap
	for _, g := range gaps {
		if n := len(joined); n > 0 && bytes.Equal(joined[n-1].End, g.Start) && joined[n-1].Why == g.Why {
			joined[n-1].End = g.End
			continue
		}
		joined = append(joined, g)
	}
	return joined
}

// children lists up to limit children of the prefix. It reads only the first shard that overlaps
// span, and also returns the portion of span that it has covered. After an error, that portion is
// the key range that could not be read.
func (t *tree) children(ctx context.Context, span keyspace.Span, limit int) ([]*kvdpb.TreeNode, keyspace.Span, error) {
	timeout := treeShardTimeout
	if t.gaps() > 0 {
		timeout = treeShortTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	f := t.r.shardClient.takeFlight()
	defer t.r.shardClient.putFlight(f)
	for attempt := 0; ; attempt++ {
		spec, rep, member, err := t.r.confirmed(ctx, scanSpec{span: span}, t.p)
		if err == nil {
			req := &kvdpb.ChildrenRequest{
				Shard: spec.shard, Start: spec.span.Start, End: spec.span.End, Revision: spec.at, Generation: spec.generation, Applied: spec.applied,
				Prefix: t.req.Prefix, Separator: t.req.Separator, Limit: uint32(limit),
			}
			var resp *kvdpb.ChildrenResponse
			if rep != nil {
				resp, err = t.r.copies.readChildren(ctx, rep, req)
			} else {
				resp, err = t.r.requestChildren(ctx, member, req)
			}
			if err == nil {
				return resp.Nodes, keyspace.Span{Start: spec.span.Start, End: resp.End}, nil
			}
		}
		if !mendable(err) || ctx.Err() != nil {
			return nil, spec.span, err
		}
		if err := t.r.shardClient.pause(ctx, f, t.r.shardClient.routes.lookup(span.Start), attempt, err); err != nil {
			return nil, spec.span, err
		}
	}
}

// requestChildren asks another member to list the children of a prefix from its replica.
func (r *reader) requestChildren(ctx context.Context, member uint64, req *kvdpb.ChildrenRequest) (*kvdpb.ChildrenResponse, error) {
	conn, err := r.shardClient.conn(member)
	if err != nil {
		return nil, err
	}
	ctx, done := r.shardClient.links.To(member).Track(ctx, req.Shard)
	defer done()
	resp, err := kvdpb.NewShardsClient(conn).Children(ctx, req)
	switch {
	case err != nil:
		return nil, err
	case bytes.Compare(resp.End, req.Start) <= 0 || bytes.Compare(resp.End, req.End) > 0:
		return nil, errors.New("member answered children of another span")
	}
	return resp, nil
}

// readChildren lists the children of a prefix from a replica on this member.
func (c *copies) readChildren(ctx context.Context, rep Replica, req *kvdpb.ChildrenRequest) (*kvdpb.ChildrenResponse, error) {
	view, err := rep.View(ctx, req.Generation, req.Applied, req.Revision)
	if err != nil {
		return nil, err
	}
	defer view.Close()
	span := keyspace.Span{Start: req.Start, End: req.End}
	if !view.Span().ContainsSpan(span) {
		return nil, ErrStaleView
	}
	prefix := keyspace.User(req.Prefix)
	children, end, err := view.Children(ctx, mvcc.ChildQuery{Span: span, Prefix: prefix, Separator: req.Separator, Rev: req.Revision, Limit: int(req.Limit)})
	if err != nil {
		return nil, c.unreadable(req.Shard, err)
	}
	resp := &kvdpb.ChildrenResponse{End: end, Nodes: make([]*kvdpb.TreeNode, len(children))}
	for i := range children {
		resp.Nodes[i] = node(&children[i], len(prefix))
	}
	return resp, nil
}

func node(c *mvcc.Child, prefix int) *kvdpb.TreeNode {
	n := &kvdpb.TreeNode{
		Name: c.Name[prefix:], Key: c.Head.Exists, Children: c.Keys > 1 || !c.KeysExact || !c.Head.Exists,
		Keys: c.Keys, AtLeast: !c.KeysExact, Bytes: c.Bytes, Estimated: !c.BytesExact,
	}
	if c.Head.Exists {
		n.CreateRevision, n.ModRevision, n.Version, n.Lease, n.ValueBytes = c.Head.Create, c.Head.Mod, c.Head.Version, c.Head.Lease, c.ValueBytes
	}
	return n
}

// Children implements kvdpb.ShardsServer.
func (c *copies) Children(ctx context.Context, req *kvdpb.ChildrenRequest) (*kvdpb.ChildrenResponse, error) {
	span := keyspace.Span{Start: req.Start, End: req.End}
	if span.Empty() || !keyspace.Below(keyspace.User(req.Prefix)).ContainsSpan(span) || req.Revision <= 0 || req.Limit == 0 || len(req.Separator) == 0 {
		return nil, status.Error(codes.InvalidArgument, "kvd: children of no prefix at a revision")
	}
	return serveCopy(c, req.Shard, func(rep Replica) (*kvdpb.ChildrenResponse, error) { return c.readChildren(ctx, rep, req) })
}
