package eval

import (
	"bytes"
	"cmp"
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// branch holds the operations that a transaction's compares have selected, including the branches
// of nested transactions.
type branch struct {
	succeeded bool
	ops       []*pb.RequestOp
	// nested[i] is the selected branch of ops[i], if that operation is a transaction.
	nested []*branch
}

// choose evaluates the compares of a transaction, and of the nested transactions in the selected
// branch.
func (ev *evaluation) choose(req *pb.TxnRequest) (*branch, error) {
	b := &branch{succeeded: true, ops: req.Success}
	for _, c := range req.Compare {
		ok, err := ev.compare(c)
		if err != nil {
			return nil, err
		}
		if !ok {
			b.succeeded, b.ops = false, req.Failure
			break
		}
	}
	b.nested = make([]*branch, len(b.ops))
	for i, op := range b.ops {
		if t := op.GetRequestTxn(); t != nil {
			n, err := ev.choose(t)
			if err != nil {
				return nil, err
			}
			b.nested[i] = n
		}
	}
	return b, nil
}

// check validates all selected operations before any of them runs.
func (b *branch) check(ev *evaluation) error {
	for i, op := range b.ops {
		var err error
		switch {
		case op.GetRequestRange() != nil:
			err = ev.bounds.check(op.GetRequestRange().Revision)
		case op.GetRequestPut() != nil:
			err = ev.checkPut(op.GetRequestPut())
		case b.nested[i] != nil:
			err = b.nested[i].check(ev)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (b *branch) run(ev *evaluation, resp *pb.TxnResponse) error {
	resp.Succeeded = b.succeeded
	resp.Responses = make([]*pb.ResponseOp, len(b.ops))
	for i, op := range b.ops {
		out := &pb.ResponseOp{}
		resp.Responses[i] = out
		switch req := op.Request.(type) {
		case *pb.RequestOp_RequestRange:
			r, err := ev.txnRange(req.RequestRange)
			if err != nil {
				return err
			}
			out.Response = &pb.ResponseOp_ResponseRange{ResponseRange: r}
		case *pb.RequestOp_RequestPut:
			r, err := ev.put(req.RequestPut)
			if err != nil {
				return err
			}
			out.Response = &pb.ResponseOp_ResponsePut{ResponsePut: r}
		case *pb.RequestOp_RequestDeleteRange:
			r, err := ev.deleteRange(req.RequestDeleteRange)
			if err != nil {
				return err
			}
			out.Response = &pb.ResponseOp_ResponseDeleteRange{ResponseDeleteRange: r}
		case *pb.RequestOp_RequestTxn:
			// etcd leaves the revision of a nested header at zero.
			r := &pb.TxnResponse{Header: &pb.ResponseHeader{}}
			if b.nested[i] != nil {
				if err := b.nested[i].run(ev, r); err != nil {
					return err
				}
			}
			out.Response = &pb.ResponseOp_ResponseTxn{ResponseTxn: r}
		}
	}
	return nil
}

// compare evaluates one compare against the state before the transaction. A compare over a range
// must hold for every key in it. If no key exists, a value compare fails, and other compares use
// zero values.
func (ev *evaluation) compare(c *pb.Compare) (bool, error) {
	holds, found := true, false
	visit := func(kv *mvccpb.KeyValue) bool {
		found = true
		holds = compareKV(c, kv)
		return holds
	}
	switch {
	case len(c.RangeEnd) == 0 && c.Target != pb.Compare_VALUE:
		h, err := ev.Head(keyspace.User(c.Key))
		kv := mvccpb.KeyValue{CreateRevision: h.Create, ModRevision: h.Mod, Version: h.Version, Lease: h.Lease}
		return compareKV(c, &kv), err
	case len(c.RangeEnd) == 0:
		kv, err := ev.Get(keyspace.User(c.Key), 0)
		if err != nil {
			return false, err
		}
		if kv != nil {
			visit(kv)
		}
	default:
		o := mvcc.RangeOptions{KeysOnly: c.Target != pb.Compare_VALUE}
		var refused error
		err := ev.Range(ev.context(), keyspace.UserSpan(c.Key, c.RangeEnd), o, func(kv *mvccpb.KeyValue) bool {
			refused = ev.kept.Skip(len(kv.Key), len(kv.Value))
			return refused == nil && visit(kv)
		})
		if err = cmp.Or(err, refused); err != nil {
			return false, err
		}
	}
	if !found {
		return c.Target != pb.Compare_VALUE && compareKV(c, &mvccpb.KeyValue{}), nil
	}
	return holds, nil
}

func compareKV(c *pb.Compare, kv *mvccpb.KeyValue) bool {
	var order int
	switch c.Target {
	case pb.Compare_VALUE:
		order = bytes.Compare(kv.Value, c.GetValue())
	case pb.Compare_CREATE:
		order = cmp.Compare(kv.CreateRevision, c.GetCreateRevision())
	case pb.Compare_MOD:
		order = cmp.Compare(kv.ModRevision, c.GetModRevision())
	case pb.Compare_VERSION:
		order = cmp.Compare(kv.Version, c.GetVersion())
	case pb.Compare_LEASE:
		order = cmp.Compare(kv.Lease, c.GetLease())
	}
	switch c.Result {
	case pb.Compare_EQUAL:
		return order == 0
	case pb.Compare_NOT_EQUAL:
		return order != 0
	case pb.Compare_GREATER:
		return order > 0
	case pb.Compare_LESS:
		return order < 0
	}
	return true
}

// evaluation holds the state before a request and the effects that the request has had so far.
type evaluation struct {
	Reader
	ctx    context.Context
	res    *Result
	bounds Bounds
	index  effectIndex
	// kept charges the keys and values of the response to the request's memory budget.
	kept memlimit.Reading
	// namedLeft is how many more bytes of keys the request may delete one by one, before it
	// switches to bulk deletes (see [bulkFrom]).
	namedLeft int64
}

func (ev *evaluation) context() context.Context {
	if ev.ctx == nil {
		return context.Background()
	}
	return ev.ctx
}

// keep reserves memory for a key of the response.
func (ev *evaluation) keep(kv *mvccpb.KeyValue) error {
	return ev.kept.AddCopied(len(kv.Key), len(kv.Value))
}

// now returns a view of the keys that includes the request's effects so far.
func (ev *evaluation) now() Reader {
	if len(ev.res.Effects) == 0 {
		return ev.Reader
	}
	return overlay{ev}
}

// previous returns a key's value, including the request's effects so far.
func (ev *evaluation) previous(key []byte) (*mvccpb.KeyValue, error) {
	if e := ev.effectOn(key); e != nil {
		if e.Tombstone {
			return nil, nil
		}
		return ev.ownValue(e, false), nil
	}
	return ev.Get(key, 0)
}

// ownValue converts an effect of this request to a KeyValue. Finish fills in its revisions.
func (ev *evaluation) ownValue(e *mvcc.Effect, keysOnly bool) *mvccpb.KeyValue {
	kv := &mvccpb.KeyValue{Key: e.Key, CreateRevision: e.Create, ModRevision: pending, Version: e.Version, Lease: e.Lease}
	if e.Create == 0 {
		kv.CreateRevision = pending
	}
	if !keysOnly {
		kv.Value = e.Value
	}
	ev.res.own = append(ev.res.own, kv)
	return kv
}

// userKV replaces the encoded key in a KeyValue with the user key.
func userKV(kv *mvccpb.KeyValue) *mvccpb.KeyValue {
	if kv == nil {
		return nil
	}
	if k, ok := keyspace.UserKey(kv.Key); ok {
		kv.Key = k
	}
	return kv
}

func (ev *evaluation) checkPut(req *pb.PutRequest) error {
	if req.Lease != 0 {
		if a, ok := ev.Reader.(Attacher); !ok || !a.Attachable(req.Lease, keyspace.User(req.Key)) {
			return rpctypes.ErrGRPCLeaseNotFound
		}
	}
	if !req.IgnoreValue && !req.IgnoreLease {
		return nil
	}
	head, err := ev.Head(keyspace.User(req.Key))
	if err != nil {
		return err
	}
	if !head.Exists {
		return rpctypes.ErrGRPCKeyNotFound
	}
	return nil
}

func (ev *evaluation) put(req *pb.PutRequest) (*pb.PutResponse, error) {
	key := keyspace.User(req.Key)
	e := mvcc.Effect{Key: key, Value: req.Value, Version: 1, Lease: req.Lease}
	var prev *mvccpb.KeyValue
	if req.PrevKv || req.IgnoreValue {
		var err error
		if prev, err = ev.previous(key); err != nil {
			return nil, err
		}
		if prev == nil && (req.IgnoreValue || req.IgnoreLease) {
			return nil, rpctypes.ErrGRPCKeyNotFound
		}
		if prev != nil {
			e.Create, e.Version = prev.CreateRevision, prev.Version+1
			if req.IgnoreValue {
				e.Value = prev.Value
			}
			if req.IgnoreLease {
				e.Lease = prev.Lease
			}
			e.Detach = detached(prev.Lease, e.Lease)
		}
	} else {
		head, err := ev.now().Head(key)
		if err != nil {
			return nil, err
		}
		if !head.Exists && req.IgnoreLease {
			return nil, rpctypes.ErrGRPCKeyNotFound
		}
		if head.Exists {
			e.Create, e.Version = head.Create, head.Version+1
			if req.IgnoreLease {
				e.Lease = head.Lease
			}
			e.Detach = detached(head.Lease, e.Lease)
		}
	}
	if err := ev.addEffect(e); err != nil {
		return nil, err
	}
	resp := &pb.PutResponse{Header: ev.res.header()}
	if req.PrevKv && prev != nil {
		resp.PrevKv = userKV(prev)
		return resp, ev.keep(prev)
	}
	return resp, nil
}

// detached returns the lease that a key must be detached from. The arguments are the key's old and
// new lease IDs. The result is 0 if the lease stays the same or the key had none.
func detached(from, to int64) int64 {
	if from == to {
		return 0
	}
	return from
}
