package coordinator

import (
	"bytes"
	"slices"
	"sort"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/eval"
)

// txn is a submitted transaction. It belongs to the queue, a group or a latchSet, one at a time.
type txn struct {
	Request
	// Exactly one of req and evaluated is set.
	req       *pb.TxnRequest
	evaluated []Evaluated
	// latchedBy is the ID of the latches that the transaction already holds, or nil. set is the
	// latchSet that holds them for a transaction that is not evaluated yet.
	latchedBy []byte
	set       *latchSet
	// missingLeases lists the leases of req that do not exist.
	missingLeases []int64
	// tracked lists what the transaction has added to Coordinator.pending.
	tracked []uint64
	// joins marks a single-shard write (see Coordinator.Join).
	joins bool

	arrival uint64
	began   time.Time
	// size is what the transaction counts against maxAdmittedBytes.
	size int
	// refusals counts the groups that left the transaction out because of one of its shards, and
	// stalls those in which that shard did not respond.
	refusals, stalls int
	// deferred is set once the transaction has waited because it would have connected two groups.
	deferred bool
	// parts has one element per shard, in key order.
	parts []part

	// result or err is the outcome of the last evaluation. discard releases the result's memory.
	result  *eval.Result
	err     error
	discard func()
	// writes counts the group's transactions with effects, up to and including this one.
	writes int
}

// part is a transaction's share of one shard.
type part struct {
	desc *kvdpb.Descriptor
	// keys is sorted by the first key, and leases by ID.
	keys   []*kvdpb.KeyAccess
	leases []int64
	// bytes estimates the part's size in a message or in the shard's log.
	bytes int
	// shard and index locate the part in its current group.
	shard *participant
	index int
}

const (
	// keyOverhead bounds the bytes that a key needs in the log, apart from its name and value.
	keyOverhead = 80
	// maxPartBytes bounds the log entry of a single transaction.
	maxPartBytes = multiraft.MaxCommand - (64 << 10)
)

// plan divides the transaction among the shards, according to the current routes.
func (x *txn) plan(cluster Cluster) error {
	x.parts = make([]part, 0, 2)
	var err error
	switch {
	case x.req == nil:
		err = x.planEvaluated(cluster)
	case eval.NeedsBounds(x.req):
		return ErrLarge
	default:
		err = x.planRequest(cluster, x.req)
	}
	if err != nil {
		return err
	}
	if len(x.parts) == 0 {
		return rpctypes.ErrGRPCEmptyKey
	}
	listed := 0
	for i := range x.parts {
		p := &x.parts[i]
		slices.SortFunc(p.keys, func(a, b *kvdpb.KeyAccess) int { return bytes.Compare(a.Start, b.Start) })
		slices.Sort(p.leases)
		p.leases = slices.Compact(p.leases)
		listed += p.listedBytes()
	}
	slices.SortFunc(x.parts, func(a, b part) int { return bytes.Compare(a.keys[0].Start, b.keys[0].Start) })
	for i := range x.parts {
		switch size := x.parts[i].bytes + listed; {
		case x.req != nil && size > maxPartBytes/2:
			// The effects can be larger than the request, and only their exact size may reject it.
			return ErrLarge
		case size > maxPartBytes:
			return rpctypes.ErrGRPCRequestTooLarge
		}
	}
	return nil
}

// listedBytes is the size of the part's shard in a group's list of participants.
func (p *part) listedBytes() int { return 2*len(p.desc.Start) + keyOverhead }

func (x *txn) planEvaluated(cluster Cluster) error {
	for i, e := range x.evaluated {
		d := cluster.Lookup(e.Span.Start)
		if d == nil || i > 0 && bytes.Compare(d.Start, x.parts[i-1].desc.Start) <= 0 {
			return ErrRetry
		}
		p := part{desc: d, keys: []*kvdpb.KeyAccess{{Start: e.Span.Start, End: e.Span.End}}}
		p.bytes = len(e.Span.Start) + len(e.Span.End)
		for j := range e.Effects {
			p.bytes += command.EffectSize(&e.Effects[j])
		}
		if hasBulkDelete(e.Effects) {
			// A bulk delete is expensive to apply, so it gets a log entry of its own.
			p.bytes = max(p.bytes, maxShardBytes)
		}
		x.parts = append(x.parts, p)
	}
	return nil
}

// use describes how one compare or operation uses its keys.
type use struct {
	key, rangeEnd []byte
	write, values bool
	lease         int64
	valueBytes    int
}

func (x *txn) planRequest(cluster Cluster, req *pb.TxnRequest) error {
	for _, c := range req.Compare {
		if err := x.add(cluster, use{key: c.Key, rangeEnd: c.RangeEnd, values: c.Target == pb.Compare_VALUE}); err != nil {
			return err
		}
	}
	for _, ops := range [][]*pb.RequestOp{req.Success, req.Failure} {
		for _, op := range ops {
			if err := x.planOperation(cluster, op); err != nil {
				return err
			}
		}
	}
	return nil
}

func (x *txn) planOperation(cluster Cluster, op *pb.RequestOp) error {
	switch o := op.Request.(type) {
	case *pb.RequestOp_RequestRange:
		r := o.RequestRange
		values := !r.CountOnly && (!r.KeysOnly || r.SortTarget == pb.RangeRequest_VALUE)
		return x.add(cluster, use{key: r.Key, rangeEnd: r.RangeEnd, values: values})
	case *pb.RequestOp_RequestPut:
		r := o.RequestPut
		return x.add(cluster, use{key: r.Key, write: true, values: r.PrevKv || r.IgnoreValue, lease: r.Lease, valueBytes: len(r.Value)})
	case *pb.RequestOp_RequestDeleteRange:
		r := o.RequestDeleteRange
		return x.add(cluster, use{key: r.Key, rangeEnd: r.RangeEnd, write: true, values: r.PrevKv})
	case *pb.RequestOp_RequestTxn:
		return x.planRequest(cluster, o.RequestTxn)
	}
	return nil
}

// add adds the keys of u to the parts of their shards.
func (x *txn) add(cluster Cluster, u use) error {
	span := keyspace.UserSpan(u.key, u.rangeEnd)
	if span.Empty() {
		// The transaction needs a shard that confirms its revision, even if it has no other keys.
		span, u = keyspace.Key(span.Start), use{}
	}
	for !span.Empty() {
		d := cluster.Lookup(span.Start)
		if d == nil {
			return ErrRetry
		}
		i := slices.IndexFunc(x.parts, func(p part) bool { return p.desc.Shard == d.Shard })
		if i < 0 {
			if i = len(x.parts); i == maxGroupShards {
				return ErrLarge
			}
			x.parts = append(x.parts, part{desc: d})
		}
		p, end := &x.parts[i], span.End
		if bytes.Compare(d.End, end) < 0 {
			end = d.End
		}
		p.keys = append(p.keys, &kvdpb.KeyAccess{Start: span.Start, End: end, Write: u.write, Values: u.values})
		p.bytes += len(span.Start) + len(end) + u.valueBytes + keyOverhead
		if u.lease != 0 && !slices.Contains(x.missingLeases, u.lease) {
			p.leases = append(p.leases, u.lease)
		}
		span.Start = end
	}
	return nil
}

// partOf returns the part that has one of the transaction's keys.
func (x *txn) partOf(key []byte) *part {
	i := sort.Search(len(x.parts), func(i int) bool { return bytes.Compare(x.parts[i].keys[0].Start, key) > 0 })
	return &x.parts[max(i-1, 0)]
}

func (x *txn) uses(shard uint64) bool {
	return slices.ContainsFunc(x.parts, func(p part) bool { return p.desc.Shard == shard })
}
