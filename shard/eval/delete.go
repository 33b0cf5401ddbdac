package eval

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// BulkDeleter is a Reader that can delete a key range as one effect (mvcc.BulkDelete), instead of
// one effect per key.
//
// With any other Reader, such as that of a chain of writes, each deleted key is a separate effect.
type BulkDeleter interface {
	// PlanBulkDelete returns the bulk deletes of all live keys of span: one for each shard that has
	// such keys, in key order.
	PlanBulkDelete(ctx context.Context, span keyspace.Span) ([]mvcc.Effect, error)
}

// bulkFrom is how many bytes of keys a request deletes one by one before it switches to bulk
// deletes. A bulk delete keeps the log entry small, but every replica has to read the deleted keys
// from its store. The bytes are counted as in mvcc.BulkDeleteSize.
const bulkFrom = 4 << 20

func (ev *evaluation) deleteRange(req *pb.DeleteRangeRequest) (*pb.DeleteRangeResponse, error) {
	d := deletion{ev: ev, prevKv: req.PrevKv, resp: &pb.DeleteRangeResponse{}}
	var err error
	if len(req.RangeEnd) == 0 {
		err = d.key(keyspace.User(req.Key))
	} else {
		err = d.span(keyspace.UserSpan(req.Key, req.RangeEnd))
	}
	if err != nil {
		return nil, err
	}
	d.resp.Header = ev.res.header()
	return d.resp, nil
}

// deletion evaluates one delete operation.
type deletion struct {
	ev     *evaluation
	prevKv bool
	resp   *pb.DeleteRangeResponse
}

func (d *deletion) key(key []byte) error {
	if d.prevKv {
		kv, err := d.ev.now().Get(key, 0)
		if err != nil || kv == nil {
			return err
		}
		return d.remove(key, kv.Lease, kv)
	}
	head, err := d.ev.now().Head(key)
	if err != nil || !head.Exists {
		return err
	}
	return d.remove(key, head.Lease, nil)
}

// span deletes all keys in the given span. It deletes them one by one until the request has deleted
// [bulkFrom] bytes of keys. After that, it uses bulk deletes, except for keys that the request has
// already changed.
func (d *deletion) span(rest keyspace.Span) error {
	deleter, canBulk := d.ev.Reader.(BulkDeleter)
	for !rest.Empty() {
		var bulk keyspace.Span
		err := d.scan(rest, func(kv *mvccpb.KeyValue) (bool, error) {
			if canBulk && d.ev.namedLeft <= 0 {
				if bulk = d.ev.untouched(keyspace.Span{Start: kv.Key, End: rest.End}); !bulk.Empty() {
					return false, nil
				}
			}
			return true, d.remove(kv.Key, kv.Lease, kv)
		})
		if err != nil || bulk.Empty() {
			return err
		}
		if err := d.removeAll(deleter, bulk); err != nil {
			return err
		}
		rest.Start = bulk.End
	}
	return nil
}

// scan visits the keys of span as the request sees them now, until fn returns false or an error.
func (d *deletion) scan(span keyspace.Span, fn func(*mvccpb.KeyValue) (bool, error)) error {
	var failed error
	err := d.ev.now().Range(d.ev.context(), span, mvcc.RangeOptions{KeysOnly: !d.prevKv}, func(kv *mvccpb.KeyValue) (more bool) {
		more, failed = fn(kv)
		return more && failed == nil
	})
	if err != nil {
		return err
	}
	return failed
}

func (d *deletion) remove(key []byte, lease int64, prev *mvccpb.KeyValue) error {
	if err := d.ev.addEffect(mvcc.Effect{Key: key, Tombstone: true, Detach: lease}); err != nil {
		return err
	}
	d.ev.namedLeft -= mvcc.BulkDeleteSize(key)
	d.resp.Deleted++
	return d.report(prev)
}

func (d *deletion) removeAll(deleter BulkDeleter, span keyspace.Span) error {
	if d.prevKv {
		if err := d.scan(span, func(kv *mvccpb.KeyValue) (bool, error) { return true, d.report(kv) }); err != nil {
			return err
		}
	}
	effects, err := deleter.PlanBulkDelete(d.ev.context(), span)
	for _, e := range effects {
		d.ev.addBulk(e)
		d.resp.Deleted += e.Bulk.Count
	}
	return err
}

// report adds a deleted key and its value to the response, if the request has PrevKv set.
func (d *deletion) report(prev *mvccpb.KeyValue) error {
	if !d.prevKv {
		return nil
	}
	d.resp.PrevKvs = append(d.resp.PrevKvs, userKV(prev))
	return d.ev.keep(prev)
}
