package txn

import (
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// maxScanPage bounds a page of a scan, in bytes of keys and values.
const maxScanPage = 512 << 10

// maxLatchValues bounds the total size of the values in the reply to a coordinator's latch request.
// Further values are omitted, and the coordinator fetches them separately if it needs them.
const maxLatchValues = 2 << 20

// read fetches the values and key metadata that a latch request asks for, under the latches.
func (p *part) read(reply *kvdpb.PartReply) error {
	reader := p.x.env.NewReader()
	defer reader.Close()
	size, canOmit := 0, p.x.env.Level() >= version.Level5
	for _, key := range p.latch.GetReads() {
		if !p.covers(keyspace.Key(key)) {
			return ErrLatchLost
		}
		kv, err := reader.Get(key, 0)
		if err != nil {
			return err
		}
		v := partValue(key, kv)
		if size += len(v.Value); size > maxLatchValues && canOmit {
			v.Value, v.Omitted = nil, true
		}
		reply.Values = append(reply.Values, v)
	}
	for _, key := range p.latch.GetHeads() {
		if !p.covers(keyspace.Key(key)) {
			return ErrLatchLost
		}
		h, err := reader.Head(key)
		if err != nil {
			return err
		}
		v := &kvdpb.PartValue{Key: key}
		if h.Exists {
			v.Create, v.Mod, v.Version, v.Lease = h.Create, h.Mod, h.Version, h.Lease
		}
		reply.Values = append(reply.Values, v)
	}
	return nil
}

func partValue(key []byte, kv *mvccpb.KeyValue) *kvdpb.PartValue {
	v := &kvdpb.PartValue{Key: key}
	if kv != nil {
		v.Value, v.Create, v.Mod, v.Version, v.Lease = kv.Value, kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease
	}
	return v
}

// doScan reads one page of a key range for a cross-shard transaction that has latched the range.
func (x *Table) doScan(req *Request, s *kvdpb.PartScan) {
	if x.localGroup(req) != nil {
		x.scanGroup(req, s)
		return
	}
	x.mu.Lock()
	p := x.latchedLocked(req)
	if p != nil {
		p.deadline = time.Now().Add(x.env.LatchTimeout)
	}
	x.mu.Unlock()
	span := keyspace.Span{Start: s.GetStart(), End: s.GetEnd()}
	if p == nil || !p.covers(span) || !keyspace.All().ContainsSpan(span) {
		req.Done(nil, ErrLatchLost)
		return
	}
	x.env.Go(func() {
		reply, err := p.scan(req, s, span)
		if err != nil {
			req.Done(nil, x.env.ReadError(err))
			return
		}
		x.reply(req, reply)
	})
}

func (p *part) scan(req *Request, s *kvdpb.PartScan, span keyspace.Span) (*kvdpb.PartReply, error) {
	reply := &kvdpb.PartReply{}
	sn := p.x.env.Store().NewSnapshot()
	defer sn.Close()
	if s.GetBulkDelete() {
		e, size, err := p.x.env.PlanBulkDelete(req.Ctx, sn, span, s.GetLease(), p.bulkBytes.Load())
		p.bulkBytes.Add(size)
		reply.Count = e.Changes()
		return reply, err
	}
	if s.GetCountOnly() {
		n, err := sn.Count(req.Ctx, span, s.GetRevision())
		reply.Count = n
		return reply, err
	}
	o := mvcc.RangeOptions{Rev: s.GetRevision(), Limit: s.GetLimit(), KeysOnly: s.GetKeysOnly(), Desc: s.GetDescending()}
	size := 0
	err := sn.Range(req.Ctx, span, o, func(kv *mvccpb.KeyValue) bool {
		reply.Values = append(reply.Values, partValue(kv.Key, kv))
		size += len(kv.Key) + len(kv.Value) + 32
		reply.More = size >= maxScanPage
		return !reply.More
	})
	return reply, err
}
