package history

import (
	"fmt"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
)

// Outcome is what a client knows about the result of its request.
type Outcome int

const (
	// Succeeded means that the request succeeded.
	Succeeded Outcome = iota
	// Refused means that the request failed and had no effect.
	Refused
	// Unknown means that the request failed, but may take effect at any time after it was sent.
	Unknown
)

// Request is one request; exactly one field is set.
type Request struct {
	Range   *pb.RangeRequest       `json:",omitempty"`
	Put     *pb.PutRequest         `json:",omitempty"`
	Delete  *pb.DeleteRangeRequest `json:",omitempty"`
	Txn     *pb.TxnRequest         `json:",omitempty"`
	Compact *pb.CompactionRequest  `json:",omitempty"`
	// Revoke deletes all keys of a lease in one revision. Only the checker creates such requests;
	// clients' revocations are recorded as a LeaseCall.
	Revoke *pb.LeaseRevokeRequest `json:",omitempty"`
}

// Response is the response to a Request. The field with the same name as the request's is set.
type Response struct {
	Range   *pb.RangeResponse       `json:",omitempty"`
	Put     *pb.PutResponse         `json:",omitempty"`
	Delete  *pb.DeleteRangeResponse `json:",omitempty"`
	Txn     *pb.TxnResponse         `json:",omitempty"`
	Compact *pb.CompactionResponse  `json:",omitempty"`
	Revoke  *pb.LeaseRevokeResponse `json:",omitempty"`
}

// Operation is one request of one client, with its outcome.
type Operation struct {
	Client int
	Member string
	// Call and Return are the times at which the request was sent and returned, in nanoseconds on
	// the Recorder's clock. If the outcome is Unknown, the request may take effect after Return.
	Call, Return int64
	Request      Request
	Response     Response
	Outcome      Outcome
	Error        string `json:",omitempty"`
}

// message returns the request's protobuf message.
func (r *Request) message() proto.Message {
	switch {
	case r.Range != nil:
		return r.Range
	case r.Put != nil:
		return r.Put
	case r.Delete != nil:
		return r.Delete
	case r.Txn != nil:
		return r.Txn
	case r.Revoke != nil:
		return r.Revoke
	}
	return r.Compact
}

// message returns the response's protobuf message.
func (r *Response) message() proto.Message {
	switch {
	case r.Range != nil:
		return r.Range
	case r.Put != nil:
		return r.Put
	case r.Delete != nil:
		return r.Delete
	case r.Txn != nil:
		return r.Txn
	case r.Revoke != nil:
		return r.Revoke
	}
	return r.Compact
}

// revision returns the revision in the response header, or 0 if there is no header.
func (r *Response) revision() int64 {
	if h, ok := r.message().(interface{ GetHeader() *pb.ResponseHeader }); ok {
		return h.GetHeader().GetRevision()
	}
	return 0
}

// writes reports whether the request may change the state.
func (r *Request) writes() bool {
	return r.Put != nil || r.Delete != nil || r.Revoke != nil || r.Txn != nil && txnWrites(r.Txn)
}

func txnWrites(t *pb.TxnRequest) bool {
	for _, branch := range [][]*pb.RequestOp{t.Success, t.Failure} {
		for _, op := range branch {
			switch r := op.Request.(type) {
			case *pb.RequestOp_RequestPut, *pb.RequestOp_RequestDeleteRange:
				return true
			case *pb.RequestOp_RequestTxn:
				if txnWrites(r.RequestTxn) {
					return true
				}
			}
		}
	}
	return false
}

// Wrote reports whether the response shows that the request changed at least one key.
func (r *Response) Wrote() bool {
	switch {
	case r.Put != nil:
		return true
	case r.Delete != nil:
		return r.Delete.Deleted > 0
	case r.Txn != nil:
		return txnWrote(r.Txn)
	}
	return false
}

func txnWrote(t *pb.TxnResponse) bool {
	for _, op := range t.Responses {
		switch r := op.Response.(type) {
		case *pb.ResponseOp_ResponsePut:
			return true
		case *pb.ResponseOp_ResponseDeleteRange:
			if r.ResponseDeleteRange.Deleted > 0 {
				return true
			}
		case *pb.ResponseOp_ResponseTxn:
			if txnWrote(r.ResponseTxn) {
				return true
			}
		}
	}
	return false
}

// serializable reports whether the request allows a stale response.
func (r *Request) serializable() bool {
	if r.Range != nil {
		return r.Range.Serializable
	}
	return r.Txn != nil && txnSerializable(r.Txn)
}

// txnSerializable reports whether a transaction consists only of serializable reads, which etcd may
// serve from a follower.
func txnSerializable(t *pb.TxnRequest) bool {
	for _, branch := range [][]*pb.RequestOp{t.Success, t.Failure} {
		for _, op := range branch {
			r := op.GetRequestRange()
			if r == nil || !r.Serializable {
				return false
			}
		}
	}
	return len(t.Success)+len(t.Failure) > 0
}

func (o *Operation) String() string {
	short := func(m proto.Message) string {
		s := strings.Join(strings.Fields(prototext.MarshalOptions{}.Format(m)), " ")
		if len(s) > 1500 {
			s = s[:1500] + "..."
		}
		return s
	}
	where := fmt.Sprintf("client %d on %s, %.3f ms", o.Client, o.Member, float64(o.Call)/1e6)
	kind := strings.TrimPrefix(fmt.Sprintf("%T", o.Request.message()), "*etcdserverpb.")
	switch o.Outcome {
	case Succeeded:
		return fmt.Sprintf("[%s to %.3f ms] %s{%s} -> {%s}", where, float64(o.Return)/1e6, kind, short(o.Request.message()), short(o.Response.message()))
	case Refused:
		return fmt.Sprintf("[%s] %s{%s} -> refused: %s", where, kind, short(o.Request.message()), o.Error)
	}
	return fmt.Sprintf("[%s] %s{%s} -> unknown: %s", where, kind, short(o.Request.message()), o.Error)
}

// Part converts a request into an operation of a transaction.
func Part(r Request) *pb.RequestOp {
	switch {
	case r.Range != nil:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r.Range}}
	case r.Put != nil:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r.Put}}
	case r.Delete != nil:
		return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r.Delete}}
	}
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: r.Txn}}
}

// Revision returns the revision in the response header, or 0 if the request failed.
func (o *Operation) Revision() int64 {
	if o.Outcome != Succeeded {
		return 0
	}
	return o.Response.revision()
}
