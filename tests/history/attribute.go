package history

import (
	"math"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// attributeRevisions finds the cause of each revision in the event log that no acknowledged write
// explains. There are two valid causes: a write with an unknown outcome, and the expiry or
// revocation of a lease. The function returns how many of each it found.
//
// A revision with any other cause is a violation. It means that a rejected request took effect, a
// request was applied twice, or the store invented a write.
func (c *checker) attributeRevisions() (happened, ended int) {
	byValue := map[string]*Operation{}
	deletes := c.leaseEnds() // candidates for the revisions that only delete keys
	for _, op := range c.operations {
		for _, v := range values(op.Request) {
			byValue[v] = op
		}
		if op.Outcome == Unknown && op.Request.writes() {
			deletes = append(deletes, op)
		}
	}
	slices.SortStableFunc(deletes, func(a, b *Operation) int { return int(min(1, max(-1, a.Call-b.Call))) })
	deadline := c.deadlines()
	var orphans []int64 // revisions with deletions only
	for _, rev := range c.log.Revisions {
		if c.owner[rev] != nil {
			continue
		}
		events := c.log.Events(rev)
		i := slices.IndexFunc(events, func(e *mvccpb.Event) bool { return e.Type == mvccpb.Event_PUT })
		if i < 0 {
			orphans = append(orphans, rev)
			continue
		}
		op := byValue[string(events[i].Kv.Value)]
		switch {
		case op == nil:
			c.violate("revision %d holds a value that nobody put: %s", rev, describeEvents(events))
		case op.Outcome != Unknown:
			c.violate("revision %d is the effect of a request that was answered otherwise, or refused: %s: %s", rev, describeEvents(events), op)
		case c.owned[op]:
			c.violate("a request of unknown fate was executed twice, the second time at revision %d: %s", rev, op)
		case !c.producesEvents(op, rev):
			c.violate("revision %d has the events %s, and the request makes others: %s", rev, describeEvents(events), op)
		default:
			c.own(rev, op)
			happened++
		}
	}
	for op := range c.match(orphans, deletes, deadline) {
		if op.Request.Revoke != nil {
			ended++
		} else {
			happened++
		}
	}
	return happened, ended
}

// own records that op is the write that created revision rev.
func (c *checker) own(rev int64, op *Operation) {
	c.owner[rev], c.owned[op] = op, true
	c.placed = append(c.placed, placed{op, 2 * rev})
}

// producesEvents reports whether applying op at rev produces exactly the log's events of that
// revision.
func (c *checker) producesEvents(op *Operation, rev int64) bool {
	_, events := c.log.At(rev-1).Apply(op.Request, rev)
	slices.SortFunc(events, byKey)
	return sameEvents(events, c.log.Events(rev))
}

// deadlines returns one time for each revision in c.log.Revisions: the time of the first response
// that showed this revision or a later one. The write that created the revision must have been sent
// by then.
func (c *checker) deadlines() []int64 {
	deadline := make([]int64, len(c.log.Revisions))
	for i := range deadline {
		deadline[i] = math.MaxInt64
	}
	for _, p := range c.placed {
		if i, ok := slices.BinarySearch(c.log.Revisions, p.revision()); ok {
			deadline[i] = min(deadline[i], p.op.Return)
		} else if i > 0 {
			deadline[i-1] = min(deadline[i-1], p.op.Return)
		}
	}
	for i := len(deadline) - 2; i >= 0; i-- {
		deadline[i] = min(deadline[i], deadline[i+1])
	}
	return deadline
}

// match finds the cause of each revision in orphans. These revisions only delete keys, and no
// acknowledged write explains them. match pairs each with a different operation from the list
// deletes, and returns the pairs. A revision without a matching operation is a violation.
//
// Several operations may fit one revision, so this is bipartite matching with augmenting paths.
func (c *checker) match(orphans []int64, deletes []*Operation, deadline []int64) map[*Operation]int64 {
	taken := make(map[*Operation]int64)
	// A lease cannot end before its last put. If nothing else explains a revision, match accepts
	// such an end anyway, and checkLeases reports the put.
	lastPut, acceptEarlyEnd := c.lastPutByLease(), false
	fits := func(op *Operation, rev int64) bool {
		if end := op.Request.Revoke; end != nil && rev < lastPut[end.ID] && !acceptEarlyEnd {
			return false
		}
		i, _ := slices.BinarySearch(c.log.Revisions, rev)
		return op.Call <= deadline[i] && c.producesEvents(op, rev)
	}
	var assign func(rev int64, tried map[*Operation]bool) bool
	assign = func(rev int64, tried map[*Operation]bool) bool {
		for _, op := range deletes {
			if tried[op] || !fits(op, rev) || c.owned[op] {
				continue
			}
			tried[op] = true
			if other, ok := taken[op]; !ok || assign(other, tried) {
				taken[op] = rev
				return true
			}
		}
		return false
	}
	unexplained := slices.DeleteFunc(orphans, func(rev int64) bool { return assign(rev, map[*Operation]bool{}) })
	acceptEarlyEnd = true
	for _, rev := range unexplained {
		if !assign(rev, map[*Operation]bool{}) {
			c.violate("revision %d belongs to no request: %s", rev, describeEvents(c.log.Events(rev)))
		}
	}
	for op, rev := range taken {
		c.own(rev, op)
	}
	return taken
}

// lastPutByLease returns the last revision that attaches a key to each lease.
func (c *checker) lastPutByLease() map[int64]int64 {
	last := map[int64]int64{}
	for _, rev := range c.log.Revisions {
		for _, e := range c.log.Events(rev) {
			if e.Type == mvccpb.Event_PUT {
				last[e.Kv.Lease] = rev
			}
		}
	}
	return last
}

// values returns every value that a request might put. Clients never reuse a value, so a value
// identifies its request.
func values(r Request) []string {
	switch {
	case r.Put != nil:
		return []string{string(r.Put.Value)}
	case r.Txn != nil:
		return txnValues(r.Txn)
	}
	return nil
}

func txnValues(t *pb.TxnRequest) []string {
	var all []string
	for _, op := range slices.Concat(t.Success, t.Failure) {
		switch r := op.Request.(type) {
		case *pb.RequestOp_RequestPut:
			all = append(all, string(r.RequestPut.Value))
		case *pb.RequestOp_RequestTxn:
			all = append(all, txnValues(r.RequestTxn)...)
		}
	}
	return all
}
