package txn

import (
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/latch"
)

// latchedLocked returns the state of the request's transaction, if the transaction got its latches
// in this epoch and still holds them. Otherwise it returns nil.
func (x *Table) latchedLocked(req *Request) *part {
	p := x.mu.byID[string(req.Part.GetTxn())]
	if p == nil || p.phase != partLatched || req.Part.GetEpoch() != x.env.Epoch || x.mu.closed {
		return nil
	}
	return p
}

// doLatch handles a coordinator's request for latches, which is the first step of a cross-shard
// transaction in this shard.
func (x *Table) doLatch(req *Request, l *kvdpb.PartLatch) {
	p := newPart(x, string(req.Part.GetTxn()))
	p.latch, p.req = l, req
	p.setSpans(l.GetSpans(), l.GetLeases())
	for i := range p.spans {
		if p.spans[i].Empty() || !keyspace.All().ContainsSpan(p.spans[i]) {
			req.Done(nil, rpctypes.ErrGRPCEmptyKey)
			return
		}
		p.size += len(p.spans[i].Start) + len(p.spans[i].End)
	}
	if err := x.env.Pipeline.Admit(p.size); err != nil {
		req.Done(nil, err)
		return
	}
	err := x.env.Serveable(p.spans)
	if err == nil && (!x.canCommit() || !x.add(p)) {
		err = ErrLatchLost
	}
	if err != nil {
		x.env.Pipeline.Discharge(p.size)
		req.Done(nil, err)
		return
	}
	p.register()
}

// register makes sure that this shard may attach keys to the client leases that the transaction
// uses (see [Attachments]). It then acquires the transaction's latches.
func (p *part) register() {
	p.x.env.Attachments.Ensure(p.leases, p.spans, func(refused bool, err error) {
		if err != nil {
			p.refuse(err)
			return
		}
		p.refused = refused
		p.acquire()
	})
}

func (p *part) acquire() {
	switch p.wait.Acquire(p.req.Ctx, p.x.env.Latches, &p.guard, p.latches, p) {
	case latch.Closed:
		p.refuse(p.x.env.NotOwner())
	case latch.Granted:
		p.beginOnWorker()
	}
}

// LatchWaitCanceled implements latch.TimedWaiter.
func (p *part) LatchWaitCanceled(err error) { p.refuse(err) }

// add inserts a new transaction into the table. It returns false if this replica's ownership has
// ended, or if the shard already has an entry or a recorded outcome for the transaction.
func (x *Table) add(p *part) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.mu.closed || x.mu.byID[p.id] != nil || x.mu.records[p.id] != nil {
		return false
	}
	x.mu.byID[p.id] = p
	return true
}

// refuse fails a transaction's latch request with err, and removes the transaction from the table.
// The transaction must hold no latches.
func (p *part) refuse(err error) {
	p.x.remove(p)
	p.x.env.Pipeline.Discharge(p.size)
	p.req.Done(nil, err)
}

// Latched implements latch.Waiter.
func (p *part) Latched(_ *latch.Guard, ok bool) {
	p.wait.End()
	if !ok {
		p.refuse(p.x.env.NotOwner())
		return
	}
	p.beginOnWorker()
}

// beginOnWorker is called once the transaction holds its latches. Its scans will use only the
// store.
func (p *part) beginOnWorker() { p.x.AfterApplied(p.spans, p.begin) }

// begin reads the values that the coordinator's latch request asked for, and responds to that
// request. It also starts the timer that releases the latches if the coordinator falls silent.
func (p *part) begin() {
	err := p.req.Ctx.Err()
	if err == nil {
		// The owner may have stopped serving the keys for a split while the transaction waited for
		// its latches.
		err = p.x.env.Serveable(p.spans)
	}
	reply := &kvdpb.PartReply{}
	if err == nil {
		err = p.read(reply)
	}
	if err == nil {
		err = p.attachable(reply)
	}
	if err != nil {
		p.x.env.Latches.Release(&p.guard)
		p.refuse(p.x.env.ReadError(err))
		return
	}
	x := p.x
	x.mu.Lock()
	closed := x.mu.closed || x.mu.dismissed || x.mu.byID[p.id] != p
	if !closed {
		p.phase = partLatched
		p.watchCoordinatorLocked(p.req.Session)
	}
	x.mu.Unlock()
	if closed {
		// This replica's ownership is ending or has ended, or the coordinator has given up.
		p.x.env.Latches.Release(&p.guard)
		p.refuse(p.x.env.NotOwner())
		return
	}
	p.x.reply(p.req, reply)
}

// attachable adds to the reply the client leases that the transaction may attach keys to. The shard
// needs each lease's permission for that, called a registration (see [Attachments]). If the shard
// has lost a registration meanwhile, attachable returns ErrLatchLost, so that the coordinator
// restarts the transaction.
func (p *part) attachable(reply *kvdpb.PartReply) error {
	hull := latch.Hull(p.spans)
	for _, id := range p.leases {
		if p.x.env.Attachments.Covers(id, hull) {
			reply.Leases = append(reply.Leases, id)
		} else if !p.refused {
			return ErrLatchLost
		}
	}
	return nil
}

// maxScanPage bounds a page of a scan, in bytes of keys and values.
const maxScanPage = 512 << 10

// maxLatchValues bounds the total size of the values in the reply to a coordinator's latch request.
// Further values are omitted, and the coordinator fetches them separately if it needs them.
const maxLatchValues = 2 << 20

// read fetches the values and key metadata that a latch request asks for, under the latches.
func (p *part) read(reply *kvdpb.PartReply) error {
	reader := p.x.env.NewReader()
	defer reader.Close()
	size := 0
	for _, key := range p.latch.GetReads() {
		if !p.covers(keyspace.Key(key)) {
			return ErrLatchLost
		}
		kv, err := reader.Get(key, 0)
		if err != nil {
			return err
		}
		v := partValue(key, kv)
		if size += len(v.Value); size > maxLatchValues {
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
