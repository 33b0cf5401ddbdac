package admission

import (
	"context"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/admission/check"
	"github.com/kvd-io/kvd/admission/limit"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Traffic returns the charge (Bill) for the given bytes under the tenant's traffic limit, or nil if
// there is no such limit.
func (c *Control) Traffic(bytes int) limit.Bill {
	if c.TenantLimit == "" {
		return nil
	}
	return c.Limiter.Traffic(c.TenantLimit, bytes)
}

// Limit waits until the rate limits admit a request. It returns the request's charges (a Bill),
// with which the caller later charges the response. Call Limit after the permission check. size is
// the memory that the request occupies while it waits.
func (c *Control) Limit(ctx context.Context, req proto.Message, size int, timeout time.Duration) (limit.Bill, error) {
	if c.Limiter.None() {
		return nil, nil
	}
	bill := charge(c.Limiter.Payer(func() string { return c.User(ctx) }), req)
	if RateLimit.Exempt(ctx, req) {
		// Deletions do not wait for rate limits, but their responses count toward the tenant's
		// traffic limit. There is one exception: a transaction that both deletes and reads waits if
		// the tenant is far over that limit. Otherwise a client could bypass the limit by adding a
		// deletion to its reads.
		txn, _ := req.(*pb.TxnRequest)
		if bill = c.Traffic(0); !bill.Overdrawn() || !contains(txn, (*pb.RequestOp).GetRequestRange) {
			return bill, nil
		}
	}
	return bill, c.Tenant.clientError(ctx, RateLimit, c.admit(ctx, RateLimit, bill, size, timeout))
}

// AwaitTraffic waits until the tenant's traffic limit admits a request. size is the memory that the
// request occupies while it waits.
func (c *Control) AwaitTraffic(ctx context.Context, size int) error {
	return c.Tenant.clientError(ctx, Traffic, c.admit(ctx, Traffic, c.Traffic(0), size, limit.QueueTimeout))
}

// Pace waits until the tenant's traffic limit admits a stream message, and counts the given bytes
// against the limit. Unlike AwaitTraffic, it keeps waiting instead of rejecting the message.
func (c *Control) Pace(ctx context.Context, bytes int) error {
	for {
		err := c.admit(ctx, Traffic, c.Traffic(bytes), 0, time.Hour)
		if err == nil || !timeutil.Sleep(ctx, limit.QueueTimeout) { // otherwise the queue was full
			return c.Tenant.clientError(ctx, Traffic, err)
		}
	}
}

// admit waits until the rate limits admit a bill, and counts the wait for the stage s.
func (c *Control) admit(ctx context.Context, s Stage, bill limit.Bill, size int, timeout time.Duration) error {
	queued, err := c.Limiter.Admit(ctx, bill, size, timeout)
	if !queued.IsZero() {
		c.Tenant.countWait(s, queued)()
	}
	return err
}

// freesSpace reports whether a request deletes keys and adds none.
func freesSpace(req any) bool {
	switch r := req.(type) {
	case *pb.DeleteRangeRequest:
		return true
	case *pb.TxnRequest:
		return contains(r, (*pb.RequestOp).GetRequestDeleteRange) && !check.Puts(r)
	}
	return false
}

// ChargeResponse counts the size of one response message against the byte rate limits in bill.
func ChargeResponse(bill limit.Bill, m proto.Message) {
	if len(bill) > 0 {
		bill.Read(proto.Size(m))
	}
}

// charge returns the cost of a request. Deletions and keep-alives are free.
func charge(p limit.Payer, req proto.Message) limit.Bill {
	switch r := req.(type) {
	case *pb.TxnRequest:
		return chargeTxn(p, r)
	case *pb.RangeRequest, *pb.LeaseTimeToLiveRequest, *pb.LeaseLeasesRequest:
		return p.Charge(nil, FirstKey(r), limit.Amount{1})
	case *pb.PutRequest:
		return p.Charge(nil, r.Key, limit.Amount{1, 1, float64(len(r.Key) + len(r.Value))})
	case *kvdpb.TreeRequest:
		return p.Charge(nil, r.Prefix, limit.Amount{1})
	case *pb.LeaseGrantRequest:
		return p.Charge(nil, nil, limit.Amount{1, 1})
	}
	return nil
}

func chargeTxn(p limit.Payer, r *pb.TxnRequest) limit.Bill {
	switch {
	case len(r.Success)+len(r.Failure) == 0:
		return p.Charge(nil, FirstKey(r), limit.Amount{1})
	case freesSpace(r):
		return nil
	}
	// Only one branch of the transaction runs, so charge the higher of the two branches' costs.
	return chargeOps(p, r.Success).Or(chargeOps(p, r.Failure))
}

func chargeOps(p limit.Payer, ops []*pb.RequestOp) (bill limit.Bill) {
	for _, op := range ops {
		bill = bill.Plus(charge(p, requestOf(op)))
	}
	return bill
}

// contains reports whether a transaction has an operation of a certain kind, in either branch and
// at any depth. The getter selects the kind, for example (*pb.RequestOp).GetRequestRange.
func contains[Op any](r *pb.TxnRequest, get func(*pb.RequestOp) *Op) bool {
	return anyOp(r, func(op *pb.RequestOp) bool { return get(op) != nil || contains(op.GetRequestTxn(), get) })
}

// anyOp reports whether an operation in either branch of a transaction matches. r may be nil.
func anyOp(r *pb.TxnRequest, matches func(*pb.RequestOp) bool) bool {
	return slices.ContainsFunc(r.GetSuccess(), matches) || slices.ContainsFunc(r.GetFailure(), matches)
}

// FirstKey returns the first key that a request names, or nil.
func FirstKey(req proto.Message) (key []byte) {
	switch m := req.(type) {
	case interface{ GetKey() []byte }:
		return m.GetKey()
	case *pb.TxnRequest:
		if len(m.Compare) > 0 {
			return m.Compare[0].Key
		}
		anyOp(m, func(op *pb.RequestOp) bool {
			key = FirstKey(requestOf(op))
			return key != nil
		})
	}
	return key
}

// requestOf returns the request in an operation of a transaction, or nil.
func requestOf(op *pb.RequestOp) proto.Message {
	switch o := op.Request.(type) {
	case *pb.RequestOp_RequestRange:
		return o.RequestRange
	case *pb.RequestOp_RequestPut:
		return o.RequestPut
	case *pb.RequestOp_RequestDeleteRange:
		return o.RequestDeleteRange
	case *pb.RequestOp_RequestTxn:
		return o.RequestTxn
	}
	return nil
}
