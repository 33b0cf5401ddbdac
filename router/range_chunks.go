package router

import (
	"context"
	"fmt"
	"io"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/link"
	"github.com/kvd-io/kvd/router/wire"
)

// chunkBytes is the approximate size of one batch of keys (a chunk) in a streamed range. It limits
// the memory that a stream uses.
const chunkBytes = 512 << 10

// scanSpec describes a scan of one shard. generation and applied come from the shard's owner: a
// replica may serve the scan only if it has that descriptor generation and has applied that raft
// index.
type scanSpec struct {
	shard               uint64
	span                keyspace.Span
	at                  int64
	generation, applied uint64
	limit               int64
	keysOnly, desc      bool
}

// chunks iterates over the results of a scanSpec, one chunk at a time.
type chunks interface {
	// next returns the next chunk in scan order, or io.EOF. Keys are decoded user keys, and the
	// caller owns the result.
	next(ctx context.Context) ([]*mvccpb.KeyValue, error)
	close()
}

// localChunks reads the chunks of a scan from a local replica. It opens and validates a new
// snapshot for each chunk, so that a slow client does not keep a snapshot open.
type localChunks struct {
	copies *copies
	rep    Replica
	spec   scanSpec
	done   bool
}

func (c *localChunks) next(ctx context.Context) ([]*mvccpb.KeyValue, error) {
	if c.done {
		return nil, io.EOF
	}
	view, err := c.rep.View(ctx, c.spec.generation, c.spec.applied, c.spec.at)
	if err != nil {
		return nil, err
	}
	defer view.Close()
	if !view.Span().ContainsSpan(c.spec.span) {
		return nil, ErrStaleView
	}
	opts := mvcc.RangeOptions{Rev: c.spec.at, Limit: c.spec.limit, KeysOnly: c.spec.keysOnly, Desc: c.spec.desc}
	var kvs []*mvccpb.KeyValue
	size, full := 0, false
	err = view.Range(ctx, c.spec.span, opts, func(kv *mvccpb.KeyValue) bool {
		key, ok := keyspace.UserKey(kv.Key)
		if !ok {
			return true
		}
		size += len(kv.Key) + len(kv.Value) + 32
		full = size >= chunkBytes
		encoded := kv.Key
		kv.Key = key
		kvs = append(kvs, kv)
		if full {
			c.advance(encoded)
		}
		return !full
	})
	if err != nil {
		return nil, c.copies.unreadable(c.spec.shard, err)
	}
	if c.spec.limit > 0 {
		c.spec.limit -= int64(len(kvs))
		full = full && c.spec.limit > 0
	}
	c.done = !full
	if len(kvs) == 0 {
		return nil, io.EOF
	}
	return kvs, nil
}

// advance shrinks the span so that the scan resumes after key.
func (c *localChunks) advance(key []byte) {
	if c.spec.desc {
		c.spec.span.End = key
		return
	}
	c.spec.span.Start = keyspace.Key(key).End
}

func (c *localChunks) close() {}

// remoteChunks reads the chunks of a scan from another member's replica, over a gRPC stream on the
// connection for bulk data.
type remoteChunks struct {
	stream interface {
		Recv() (*kvdpb.ScanChunk, error)
	}
	cancel context.CancelFunc
}

func (r *reader) remoteChunks(ctx context.Context, member uint64, s scanSpec) (chunks, error) {
	conn, err := r.shardClient.conn(member)
	if err != nil {
		return nil, err
	}
	ctx, cancel := r.shardClient.links.To(member).Track(ctx, s.shard)
	stream, err := kvdpb.NewShardsClient(conn).Scan(ctx, &kvdpb.ScanRequest{
		Shard: s.shard, Start: s.span.Start, End: s.span.End, Revision: s.at,
		Generation: s.generation, Applied: s.applied, Limit: s.limit, KeysOnly: s.keysOnly, Descending: s.desc,
	})
	if err != nil {
		cancel()
		return nil, fmt.Errorf("scan of shard %d at member %016x: %w", s.shard, member, err)
	}
	return &remoteChunks{stream: stream, cancel: cancel}, nil
}

func (c *remoteChunks) next(context.Context) ([]*mvccpb.KeyValue, error) {
	chunk, err := c.stream.Recv()
	if err != nil {
		return nil, err
	}
	m := &pb.RangeResponse{}
	if err := wire.Unmarshal(chunk.Kvs, m); err != nil {
		return nil, err
	}
	return m.Kvs, nil
}

func (c *remoteChunks) close() { c.cancel() }

// open starts a scan of the first shard that overlaps spec.span (the last shard, if descending). It
// first has the shard's owner confirm that all writes up to the read revision are applied. It also
// returns the portion of the span that the scan covers.
func (r *reader) open(ctx context.Context, spec scanSpec, p readPoint) (chunks, keyspace.Span, error) {
	spec, rep, member, err := r.confirmed(ctx, spec, p)
	switch {
	case err != nil:
		return nil, spec.span, err
	case rep != nil:
		return &localChunks{copies: r.copies, rep: rep, spec: spec}, spec.span, nil
	}
	near := nearChunks{copies: r.near, member: r.near.instead(r.cfg.Placement.Map().ByID(spec.shard), member)}
	if near.member == 0 {
		c, err := r.remoteChunks(ctx, member, spec)
		return c, spec.span, err
	}
	if near.chunks, err = r.remoteChunks(ctx, near.member, spec); err != nil {
		return nil, spec.span, near.recordFailure(ctx, err)
	}
	return near, spec.span, nil
}

// confirmed prepares the scan of the first shard that spec covers. It asks the shard's owner for a
// raft index by which all writes up to the read revision are applied.
//
// It returns spec, narrowed to that shard. If the returned Replica is not nil, the caller reads
// from that local replica. Otherwise the caller reads from the owner, whose member ID is also
// returned.
func (r *reader) confirmed(ctx context.Context, spec scanSpec, p readPoint) (scanSpec, Replica, uint64, error) {
	pieces, ok := r.shardClient.routes.split(spec.span)
	if !ok {
		spec.span = keyspace.Span{}
		return spec, nil, 0, errNoRoute
	}
	spec.span = pieces[0].span
	if spec.desc {
		spec.span = pieces[len(pieces)-1].span
	}
	confirm := op{kind: link.OpRange, rng: subRange(&pb.RangeRequest{}, spec.span), span: spec.span, confirm: true, readRev: p.at, reading: p.reading}
	res, err := r.shardClient.requestOwner(ctx, &confirm)
	if err != nil {
		return spec, nil, 0, err
	}
	res.Body.Free()
	spec.shard, spec.at = res.desc.Shard, p.at
	spec.generation, spec.applied = res.Generation, res.Applied
	rep, here := r.cfg.Replicas.Replica(spec.shard)
	switch {
	case res.owner == r.cfg.Member && !here:
		return spec, nil, 0, link.ErrNoReplica
	case res.owner == r.cfg.Member, here && r.caughtUp(ctx, rep, spec):
		return spec, rep, 0, nil
	}
	return spec, nil, res.owner, nil
}

// caughtUp reports whether the local replica can serve the scan. It waits up to copyWait.
func (r *reader) caughtUp(ctx context.Context, rep Replica, spec scanSpec) bool {
	if r.cfg.Quarantined(spec.shard) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, copyWait)
	defer cancel()
	view, err := rep.View(ctx, spec.generation, spec.applied, spec.at)
	if err == nil {
		view.Close()
	}
	return err == nil
}

// passed updates the scan after kvs have been delivered: it moves the span past these keys and
// deducts their number from the limit.
func (s *scanSpec) passed(kvs []*mvccpb.KeyValue) {
	if len(kvs) == 0 {
		return
	}
	key := keyspace.User(kvs[len(kvs)-1].Key)
	if s.desc {
		s.span.End = key
	} else {
		s.span.Start = keyspace.Key(key).End
	}
	if s.limit > 0 {
		s.limit -= int64(len(kvs))
		if s.limit <= 0 {
			s.limit = 0
		}
	}
}
