package coordinator

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// The group's shards cannot write while it reads. So a transaction is large if it reads more
	// than maxScanBytes on demand. Once the whole group has read that much, or has been evaluating
	// for maxScanTime, further transactions that read on demand wait for the next group.
	maxScanBytes = 4 << 20
	maxScanTime  = 50 * time.Millisecond
)

// errLater means that a transaction has to wait for the next group.
var errLater = errors.New("the group has no room for the transaction")

// ownerKeys is an eval.Reader for a transaction's keys as they were before its group. It uses what
// the owners have read in advance, and reads the rest on demand. That must not take a round trip,
// so it fails with ErrLarge for a remote owner.
type ownerKeys struct {
	g      *group
	x      *txn
	stored storedKeys
	// bytes is the size of what was read on demand.
	bytes int
}

func (o *ownerKeys) Head(key []byte) (mvcc.Head, error) {
	p := o.x.partOf(key)
	if !p.reply().HeadsOnly || p.names(key) {
		return o.stored.Head(key)
	}
	reply, err := o.scan(p, keyspace.Key(key), &kvdpb.PartScan{KeysOnly: true})
	if err != nil {
		return mvcc.Head{}, err
	}
	return storedKeys(reply.Values).Head(key)
}

func (o *ownerKeys) Get(key []byte, _ int64) (*mvccpb.KeyValue, error) {
	p := o.x.partOf(key)
	if _, exists := o.stored.search(key); !p.reply().HeadsOnly || !exists && p.names(key) {
		return o.stored.Get(key, 0)
	}
	reply, err := o.scan(p, keyspace.Key(key), &kvdpb.PartScan{})
	if err != nil {
		return nil, err
	}
	return storedKeys(reply.Values).Get(key, 0)
}

func (o *ownerKeys) Range(ctx context.Context, span keyspace.Span, opts mvcc.RangeOptions, fn func(*mvccpb.KeyValue) bool) error {
	parts, more := slices.All(o.x.parts), true
	if opts.Desc {
		parts = slices.Backward(o.x.parts)
	}
	for _, p := range parts {
		piece, keys, truncated := span.Intersect(p.extent()), o.stored, false
		if piece.Empty() {
			continue
		}
		if p.reply().HeadsOnly {
			reply, err := o.scan(&p, piece, &kvdpb.PartScan{Limit: max(opts.Limit, 0), KeysOnly: opts.KeysOnly, Descending: opts.Desc})
			if err != nil {
				return err
			}
			keys, truncated = reply.Values, reply.More
			if opts.Desc {
				slices.Reverse(keys)
			}
		}
		err := keys.Range(ctx, piece, opts, func(kv *mvccpb.KeyValue) bool {
			opts.Limit--
			more = fn(kv) && opts.Limit != 0
			return more
		})
		switch {
		case err != nil || !more:
			return err
		case truncated:
			return ErrLarge
		}
	}
	return nil
}

func (o *ownerKeys) Count(_ context.Context, span keyspace.Span, _ int64) (count int64, _ error) {
	for _, p := range o.x.parts {
		piece := span.Intersect(p.extent())
		if piece.Empty() || !p.reply().HeadsOnly {
			count += int64(len(o.stored.within(piece)))
			continue
		}
		reply, err := o.scan(&p, piece, &kvdpb.PartScan{CountOnly: true})
		if err != nil {
			return 0, err
		}
		if reply.More {
			return 0, ErrLarge
		}
		count += reply.Count
	}
	return count, nil
}

func (o *ownerKeys) scan(p *part, span keyspace.Span, s *kvdpb.PartScan) (*kvdpb.PartReply, error) {
	g := o.g
	switch {
	case p.shard.owner.member != g.c.cfg.Member:
		return nil, ErrLarge
	case o.bytes == 0 && g.scannedBytes > 0 && (g.scannedBytes >= maxScanBytes || time.Since(g.acquired) >= maxScanTime):
		return nil, errLater
	}
	s.Start, s.End = span.Start, span.End
	reply, err := g.call(g.ctx, p.shard.owner, &kvdpb.PartRequest{Txn: g.id, Epoch: p.shard.reply.Epoch, Step: &kvdpb.PartRequest_Scan{Scan: s}})
	if err != nil {
		if g.cluster.Delivery(err) != Failed {
			err = ErrRetry
		}
		return nil, err
	}
	size := keyOverhead
	for _, v := range reply.Values {
		size += len(v.Key) + len(v.Value) + keyOverhead
	}
	if o.bytes, g.scannedBytes = o.bytes+size, g.scannedBytes+size; o.bytes > maxScanBytes {
		return nil, ErrLarge
	}
	return reply, nil
}

// names reports whether the transaction uses key on its own, and not only within a range.
func (p *part) names(key []byte) bool {
	i, _ := slices.BinarySearchFunc(p.keys, key, func(k *kvdpb.KeyAccess, key []byte) int { return bytes.Compare(k.Start, key) })
	for ; i < len(p.keys) && bytes.Equal(p.keys[i].Start, key); i++ {
		if (keyspace.Span{Start: key, End: p.keys[i].End}).IsKey() {
			return true
		}
	}
	return false
}

// extent returns the smallest span that has all keys of the part.
func (p *part) extent() keyspace.Span {
	last := slices.MaxFunc(p.keys, func(a, b *kvdpb.KeyAccess) int { return bytes.Compare(a.End, b.End) })
	return keyspace.Span{Start: p.keys[0].Start, End: last.End}
}
