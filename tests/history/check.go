package history

import (
	"errors"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// maxViolations limits the violations that Check reports, because one bug often affects many
// operations.
const maxViolations = 10

// checker holds the state of one call to Check.
type checker struct {
	log        *Log
	operations []*Operation
	leases     []*LeaseCall
	lifetimes  map[int64]*leaseLifetime // by lease ID
	violations []error
	owner      map[int64]*Operation // the write that created each revision
	placed     []placed
	owned      map[*Operation]bool // the operations that appear in owner
}

// placed is an operation with its position in revision order. The write that created revision r has
// position 2r, and a read of the state at r has position 2r+1.
type placed struct {
	op    *Operation
	place int64
}

func (p placed) write() bool     { return p.place%2 == 0 }
func (p placed) revision() int64 { return p.place / 2 }

// Report has the statistics of a checked history.
type Report struct {
	Operations, Succeeded, Refused, Unknown int
	// Happened counts the writes with an unknown outcome that took effect. Ended counts the leases
	// whose expiry or revocation deleted keys.
	Happened, Ended int
	Revisions       int
	// Skipped counts the revisions between the log's first and last that have no events.
	Skipped int64
}

// Check verifies that the recorded operations and lease calls are linearizable and agree with the
// log of watch events. The error lists the first violations.
func Check(operations []*Operation, leases []*LeaseCall, log *Log) (Report, error) {
	c := &checker{log: log, operations: operations, leases: leases, owner: map[int64]*Operation{}, owned: map[*Operation]bool{}}
	report := Report{Operations: len(operations), Revisions: len(log.Revisions)}
	if n := len(log.Revisions); n > 0 {
		report.Skipped = log.Last() - log.Revisions[0] + 1 - int64(n)
	}
	for _, op := range operations {
		switch op.Outcome {
		case Succeeded:
			report.Succeeded++
			c.checkResponse(op)
		case Refused:
			report.Refused++
		default:
			report.Unknown++
		}
	}
	report.Happened, report.Ended = c.attributeRevisions()
	c.checkLeases()
	c.checkRealTime()
	c.checkCompactions()
	if len(c.violations) == 0 {
		c.porcupine()
	}
	if n := len(c.violations); n > maxViolations {
		c.violations = append(c.violations[:maxViolations], fmt.Errorf("and %d violations more", n-maxViolations))
	}
	return report, errors.Join(c.violations...)
}

func (c *checker) violate(format string, args ...any) {
	c.violations = append(c.violations, fmt.Errorf(format, args...))
}

// checkResponse compares an operation's response with the response of the etcd model
// ([State.Apply]), and records the operation's position in revision order.
func (c *checker) checkResponse(op *Operation) {
	rev := op.Response.revision()
	switch {
	case rev <= 0:
		c.violate("an answer without a revision: %s", op)
	case op.Request.Compact != nil:
		// Nothing to do: a compaction neither reads nor creates a revision. checkCompactions checks
		// its effects.
	case op.Response.Wrote():
		if other := c.owner[rev]; other != nil {
			c.violate("revision %d was given to two writes:\n  %s\n  %s", rev, other, op)
			return
		}
		c.own(rev, op)
		if c.log.Events(rev) == nil {
			c.violate("a write was answered with revision %d, and no watch saw an event of it: %s", rev, op)
			return
		}
		want, events := c.log.At(rev-1).Apply(op.Request, rev)
		slices.SortFunc(events, byKey)
		if !sameEvents(events, c.log.Events(rev)) {
			c.violate("revision %d has the events %s, and the write that it was given to makes %s: %s",
				rev, describeEvents(c.log.Events(rev)), describeEvents(events), op)
		}
		c.compareResponse(op, want)
	default:
		if !op.Request.serializable() {
			c.placed = append(c.placed, placed{op, 2*rev + 1})
		}
		want, events := c.log.At(rev).Apply(op.Request, rev+1)
		if len(events) > 0 {
			c.violate("the answer speaks of no effect, and at revision %d the request makes %s: %s", rev, describeEvents(events), op)
			return
		}
		c.compareResponse(op, want)
	}
}

func (c *checker) compareResponse(op *Operation, want Response) {
	if !proto.Equal(withoutHeaders(op.Response), withoutHeaders(want)) {
		c.violate("the answer should be {%v}: %s", want.message(), op)
	}
}

// withoutHeaders returns a copy of the response without any headers, including nested ones.
func withoutHeaders(r Response) proto.Message {
	m := proto.Clone(r.message())
	switch m := m.(type) {
	case *pb.RangeResponse:
		m.Header = nil
	case *pb.PutResponse:
		m.Header = nil
	case *pb.DeleteRangeResponse:
		m.Header = nil
	case *pb.TxnResponse:
		dropHeaders(m)
	}
	return m
}

func dropHeaders(t *pb.TxnResponse) {
	t.Header = nil
	for _, op := range t.Responses {
		switch r := op.Response.(type) {
		case *pb.ResponseOp_ResponseRange:
			r.ResponseRange.Header = nil
		case *pb.ResponseOp_ResponsePut:
			r.ResponsePut.Header = nil
		case *pb.ResponseOp_ResponseDeleteRange:
			r.ResponseDeleteRange.Header = nil
		case *pb.ResponseOp_ResponseTxn:
			dropHeaders(r.ResponseTxn)
		}
	}
}

// checkRealTime checks that revision order respects real time: an operation must not be ordered
// before one that returned before it was sent.
func (c *checker) checkRealTime() {
	byCall := slices.Clone(c.placed)
	slices.SortStableFunc(byCall, func(a, b placed) int { return int(min(1, max(-1, a.op.Call-b.op.Call))) })
	byReturn := slices.DeleteFunc(slices.Clone(c.placed), func(p placed) bool { return p.op.Outcome != Succeeded })
	slices.SortStableFunc(byReturn, func(a, b placed) int { return int(min(1, max(-1, a.op.Return-b.op.Return))) })
	var last placed // the latest in revision order among the operations that returned before p was sent
	next := 0
	for _, p := range byCall {
		for next < len(byReturn) && byReturn[next].op.Return < p.op.Call {
			if byReturn[next].place > last.place {
				last = byReturn[next]
			}
			next++
		}
		if last.op != nil && p.place < last.place {
			c.violate("what was asked later lies before what was answered earlier, at revision %d after revision %d:\n  %s\n  %s",
				p.revision(), last.revision(), last.op, p.op)
		}
	}
}

// checkCompactions checks the outcome of reads at a specific revision:
//   - A read must fail if its revision was already compacted.
//   - It may fail with ErrCompacted only if such a compaction was requested.
//   - It may fail with ErrFutureRev only if no earlier response had reached that revision.
func (c *checker) checkCompactions() {
	compacts := slices.DeleteFunc(slices.Clone(c.operations), func(op *Operation) bool { return op.Request.Compact == nil })
	for _, op := range c.operations {
		rev := int64(0)
		if r := op.Request.Range; r != nil {
			rev = r.Revision
		}
		if rev == 0 {
			continue
		}
		switch {
		case op.Outcome == Succeeded:
			for _, k := range compacts {
				if k.Outcome == Succeeded && k.Return < op.Call && rev < k.Request.Compact.Revision {
					c.violate("a revision was read that had been compacted:\n  %s\n  %s", k, op)
					break
				}
			}
		case op.Error == rpctypes.ErrGRPCCompacted.Error():
			if !slices.ContainsFunc(compacts, func(k *Operation) bool {
				return k.Outcome != Refused && k.Call < op.Return && rev < k.Request.Compact.Revision
			}) {
				c.violate("refused as compacted, and nobody had compacted so far: %s", op)
			}
		case op.Error == rpctypes.ErrGRPCFutureRev.Error():
			for _, p := range c.placed {
				if p.op.Outcome == Succeeded && p.op.Return < op.Call && p.revision() >= rev {
					c.violate("refused as a future revision that was past:\n  %s\n  %s", p.op, op)
					break
				}
			}
		}
	}
}
