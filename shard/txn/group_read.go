package txn

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/internal/syncutil"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// For a remote coordinator, an owner reads all values and ranges that a transaction may need,
	// unless they exceed maxTxnReadBytes. It does so until it has used its share of
	// maxGroupReadBytes.
	maxTxnReadBytes   = 64 << 10
	maxGroupReadBytes = 8 << 20
	// maxGroupScanBytes limits a range that a local coordinator reads on demand.
	maxGroupScanBytes = 256 << 10
	// scanTimeout ends a scan of many rows that returns few, such as one over deleted keys. The
	// store checks it once per few hundred rows, so it rarely ends a small scan on a slow machine.
	scanTimeout = 25 * time.Millisecond
	// valueOverhead is the memory that a key needs in a response, apart from its name and value.
	valueOverhead = 128
)

// readGroup reads the keys of the group's transactions that have their latches.
func (p *part) readGroup(txns []*kvdpb.GroupTxn, replies []*kvdpb.GroupTxnReply) error {
	x := p.x
	for i, txn := range txns {
		if replies[i].Status == kvdpb.GroupTxnReply_READY {
			// A split or the revocation of a lease may have had the latches first.
			replies[i].Status = x.checkTxn(txn)
		}
	}
	x.loadHeads(txns, replies)
	r := groupReader{stored: x.env.NewReader(), ctx: x.env.Ctx}
	defer r.stored.Close()
	for i, txn := range txns {
		reply := replies[i]
		if reply.Status != kvdpb.GroupTxnReply_READY || txn.Evaluated {
			continue
		}
		x.env.SampleWrite(spanOf(txn.Keys[0]))
		reply.HeadsOnly = slices.ContainsFunc(txn.Keys, func(k *kvdpb.KeyAccess) bool { return k.Values || !spanOf(k).IsKey() })
		var err error
		switch {
		case !reply.HeadsOnly || p.req.Session == nil:
			reply.Values, err = r.heads(txn)
		case r.bytes > maxGroupReadBytes/int(max(p.group.request.Shards, 1)):
			reply.Status = kvdpb.GroupTxnReply_FULL
		default:
			err = r.readTxn(txn, reply)
		}
		if err != nil {
			return cmp.Or(x.env.Serveable(nil), err)
		}
	}
	return nil
}

// cached reports whether readGroup can do without the store. The group has only single keys.
func (p *part) cached() bool {
	for _, txn := range p.group.request.Txns {
		for _, k := range txn.Keys {
			if !p.x.env.Heads.Has(k.GetStart(), k.GetValues() && p.req.Session != nil) {
				return false
			}
		}
	}
	return true
}

// loadHeads reads the uncached single keys of the ready transactions into the key cache. The reads
// overlap, so that a group does not wait for the disk once per key. All of them end before
// loadHeads returns, because only the holder of a key's latch may add the key to the cache.
func (x *Table) loadHeads(txns []*kvdpb.GroupTxn, replies []*kvdpb.GroupTxnReply) {
	var missing [][]byte
	for i, txn := range txns {
		if replies[i].Status != kvdpb.GroupTxnReply_READY || txn.Evaluated {
			continue
		}
		for _, k := range txn.Keys {
			if spanOf(k).IsKey() && !x.env.Heads.Has(k.Start, false) {
				missing = append(missing, k.Start)
			}
		}
	}
	syncutil.ParallelEach(slices.CompactFunc(missing, bytes.Equal), x.env.GoLookup, func(key []byte) {
		r := x.env.NewReader()
		defer r.Close()
		// After an error, the key is not cached. readGroup reads it again, and reports the error.
		_, _ = r.Head(key)
	})
}

// scanGroup reads on demand for a group whose coordinator is on this member.
func (x *Table) scanGroup(req *Request, s *kvdpb.PartScan) {
	r := groupReader{stored: x.env.NewReader(), ctx: x.env.Ctx}
	span, reply := keyspace.Span{Start: s.Start, End: s.End}, &kvdpb.PartReply{}
	var err error
	if s.CountOnly {
		err = r.limitTime(func(ctx context.Context) (err error) {
			reply.Count, err = r.stored.Count(ctx, span, 0)
			return err
		})
	} else {
		reply.Values, err = r.read(nil, span, mvcc.RangeOptions{Limit: s.Limit, KeysOnly: s.KeysOnly, Desc: s.Descending}, maxGroupScanBytes)
	}
	reply.More = r.timedOut || r.bytes > maxGroupScanBytes && !span.IsKey()
	r.stored.Close()
	if err != nil {
		req.Done(nil, x.env.ReadError(cmp.Or(x.env.Serveable(nil), err)))
		return
	}
	x.reply(req, reply)
}

// groupReader reads keys for a response, and counts their size.
type groupReader struct {
	stored Reader
	ctx    context.Context
	bytes  int
	// timedOut means that a scan is incomplete because it took too long. No further one runs.
	timedOut bool
}

// readTxn reads all keys of a transaction, or only its heads if they are too large. After another
// transaction's slow scan, a transaction with a range waits for the next group.
func (r *groupReader) readTxn(txn *kvdpb.GroupTxn, reply *kvdpb.GroupTxnReply) (err error) {
	if r.timedOut && slices.ContainsFunc(txn.Keys, func(k *kvdpb.KeyAccess) bool { return !spanOf(k).IsKey() }) {
		reply.Status = kvdpb.GroupTxnReply_FULL
		return nil
	}
	limit := r.bytes + maxTxnReadBytes
	for _, k := range txn.Keys {
		if reply.Values, err = r.read(reply.Values, spanOf(k), mvcc.RangeOptions{KeysOnly: !k.Values}, limit); err != nil {
			return err
		}
		if r.bytes > limit || r.timedOut && !spanOf(k).IsKey() {
			r.bytes = min(r.bytes, limit)
			reply.Values, err = r.heads(txn)
			return err
		}
	}
	reply.HeadsOnly = false
	return nil
}

// heads returns the metadata of a transaction's single keys.
func (r *groupReader) heads(txn *kvdpb.GroupTxn) (values []*kvdpb.PartValue, err error) {
	for _, k := range txn.Keys {
		if span := spanOf(k); span.IsKey() && err == nil {
			values, err = r.read(values, span, mvcc.RangeOptions{KeysOnly: true}, 0)
		}
	}
	return values, err
}

// read appends the keys of span to values. It stops once r.bytes exceeds limit.
func (r *groupReader) read(values []*kvdpb.PartValue, span keyspace.Span, o mvcc.RangeOptions, limit int) ([]*kvdpb.PartValue, error) {
	if !span.IsKey() {
		found, err := r.scan(span, o, limit)
		return append(values, found...), err
	}
	if o.KeysOnly {
		h, err := r.stored.Head(span.Start)
		if h.Exists {
			values = append(values, &kvdpb.PartValue{Key: span.Start, Create: h.Create, Mod: h.Mod, Version: h.Version, Lease: h.Lease})
		}
		return values, err
	}
	kv, err := r.stored.Get(span.Start, 0)
	if kv != nil {
		values = append(values, r.count(span.Start, kv))
	}
	return values, err
}

func (r *groupReader) scan(span keyspace.Span, o mvcc.RangeOptions, limit int) (values []*kvdpb.PartValue, _ error) {
	err := r.limitTime(func(ctx context.Context) error {
		return r.stored.Range(ctx, span, o, func(kv *mvccpb.KeyValue) bool {
			values = append(values, r.count(kv.Key, kv))
			return r.bytes <= limit
		})
	})
	return values, err
}

func (r *groupReader) limitTime(scan func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(r.ctx, scanTimeout)
	defer cancel()
	err := scan(ctx)
	if r.timedOut = errors.Is(err, context.DeadlineExceeded); r.timedOut {
		return nil
	}
	return err
}

func (r *groupReader) count(key []byte, kv *mvccpb.KeyValue) *kvdpb.PartValue {
	r.bytes += len(key) + len(kv.Value) + valueOverhead
	return partValue(key, kv)
}
