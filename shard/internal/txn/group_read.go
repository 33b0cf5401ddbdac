package txn

import (
	"cmp"
	"context"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// The other shards of a group may be reserved while this one reads. So a transaction may read
	// at most maxTxnReadBytes, and no further one is read once the group has read
	// maxGroupReadBytes.
	maxTxnReadBytes   = 256 << 10
	maxGroupReadBytes = 1 << 20
	// valueOverhead is the memory that a key needs in a response, apart from its name and value.
	valueOverhead = 128
)

// readGroup reads the keys of the group's transactions that have their latches.
func (p *part) readGroup(txns []*kvdpb.GroupTxn, replies []*kvdpb.GroupTxnReply) error {
	x := p.x
	r := groupReader{stored: x.env.NewReader(), ctx: x.env.Ctx}
	defer r.stored.Close()
	for i, txn := range txns {
		reply := replies[i]
		if reply.Status == kvdpb.GroupTxnReply_READY {
			// A split or the revocation of a lease may have had the latches first.
			reply.Status = p.x.checkTxn(txn)
		}
		switch {
		case reply.Status != kvdpb.GroupTxnReply_READY || txn.Evaluated:
		case r.bytes >= maxGroupReadBytes:
			reply.Status = kvdpb.GroupTxnReply_FULL
		default:
			x.env.SampleWrite(txn.Keys[0].Start)
			if err := r.readTxn(txn, reply); err != nil {
				return cmp.Or(x.env.Serveable(nil), err)
			}
		}
	}
	return nil
}

// groupReader reads keys for a response, and counts their size.
type groupReader struct {
	stored Reader
	ctx    context.Context
	bytes  int
}

func (r *groupReader) readTxn(txn *kvdpb.GroupTxn, reply *kvdpb.GroupTxnReply) (err error) {
	limit := r.bytes + maxTxnReadBytes
	add := func(v *kvdpb.PartValue) bool {
		reply.Values = append(reply.Values, v)
		r.bytes += len(v.Key) + len(v.Value) + valueOverhead
		return r.bytes <= limit
	}
	for _, k := range txn.Keys {
		switch span := spanOf(k); {
		case !span.IsKey():
			err = r.stored.Range(r.ctx, span, mvcc.RangeOptions{KeysOnly: !k.Values}, func(kv *mvccpb.KeyValue) bool {
				return add(partValue(kv.Key, kv))
			})
		case k.Values:
			var kv *mvccpb.KeyValue
			if kv, err = r.stored.Get(k.Start, 0); kv != nil {
				add(partValue(k.Start, kv))
			}
		default:
			var h mvcc.Head
			if h, err = r.stored.Head(k.Start); h.Exists {
				add(&kvdpb.PartValue{Key: k.Start, Create: h.Create, Mod: h.Mod, Version: h.Version, Lease: h.Lease})
			}
		}
		if err != nil {
			return err
		}
		if r.bytes > limit {
			reply.Status, reply.Values = kvdpb.GroupTxnReply_LARGE, nil
			return nil
		}
	}
	return nil
}
