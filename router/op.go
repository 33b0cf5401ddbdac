package router

import (
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/link"
	"github.com/kvd-io/kvd/router/wire"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/eval"
	"github.com/kvd-io/kvd/shard/ownership"
)

// op is a single-shard request, for a local or remote owner.
type op struct {
	kind link.OpKind
	// Exactly one of the following request fields is set, depending on kind.
	rng *pb.RangeRequest
	put *pb.PutRequest
	del *pb.DeleteRangeRequest
	txn *pb.TxnRequest
	// part is one step of a cross-shard transaction, such as latch, acquire or stage. Unlike the
	// other request types, it is internal to kvd.
	part *kvdpb.PartRequest
	// raw is the client's own encoding of the request, if it is known.
	raw []byte
	// span covers all keys of the request. Shards are contiguous, so the keys are in one shard if
	// and only if the span is.
	span keyspace.Span
	// write is set if the request may have effects, and so must not be sent twice.
	write bool
	// get is set for a client's range of a single key.
	get bool
	// toFollower is set if a follower on another member should serve the get.
	toFollower bool
	// gets is shard.Request.Gets.
	gets uint8

	confirm bool
	readRev int64
	reading ownership.Reading
}

func (q *op) message() proto.Message {
	switch q.kind {
	case link.OpRange:
		return q.rng
	case link.OpPut:
		return q.put
	case link.OpDelete:
		return q.del
	case link.OpPart:
		return q.part
	}
	return q.txn
}

// body returns the encoded request.
func (q *op) body() []byte {
	if q.raw != nil {
		return q.raw
	}
	// Marshalling a message without required fields does not fail.
	b, _ := proto.Marshal(q.message())
	return b
}

// newSink returns an encoder for one attempt at a range, or nil. Only a caller that has passed an
// encoded request is known to want an encoded response.
func (q *op) newSink() eval.Sink {
	if q.raw == nil || q.rng == nil || q.confirm || !eval.Streams(q.rng) {
		return nil
	}
	return &wire.RangeEncoder{}
}

// needsRevision reports whether the receiver queries the sequencer for this request.
func (q *op) needsRevision() bool { return q.part == nil && q.readRev == 0 && !q.toFollower }

// fill copies the op's fields into a shard request.
func (q *op) fill(req *shard.Request) {
	req.Range, req.Put, req.Delete, req.Txn, req.Part = q.rng, q.put, q.del, q.txn, q.part
	req.Confirm, req.ReadRev, req.SequencerReading = q.confirm, q.readRev, q.reading
}

// pointSpan encodes the span of one key into buf, which it may grow.
func pointSpan(buf, key []byte) (keyspace.Span, []byte) {
	buf = append(keyspace.AppendUser(buf[:0], key), 0)
	n := len(buf) - 1
	return keyspace.Span{Start: buf[:n:n], End: buf}, buf
}

// subRange returns a copy of a range request that is restricted to span.
func subRange(req *pb.RangeRequest, span keyspace.Span) *pb.RangeRequest {
	key, ok := keyspace.UserKey(span.Start)
	if !ok || len(key) == 0 {
		// The span starts before all user keys, so use "\x00", the smallest possible user key.
		key = []byte{0}
	}
	end, ok := keyspace.UserKey(span.End)
	if !ok {
		end = []byte{0}
	}
	return &pb.RangeRequest{
		Key: key, RangeEnd: end,
		Limit: req.Limit, SortOrder: req.SortOrder, SortTarget: req.SortTarget,
		KeysOnly: req.KeysOnly, CountOnly: req.CountOnly,
		MinModRevision: req.MinModRevision, MaxModRevision: req.MaxModRevision,
		MinCreateRevision: req.MinCreateRevision, MaxCreateRevision: req.MaxCreateRevision,
	}
}

// result is a shard's response, with its origin.
type result struct {
	link.Result
	// desc describes the shard that responded, and owner is the ID of its owner's member.
	desc  *kvdpb.Descriptor
	owner uint64
}

// finishEncoding replaces the message with an encoded one, if sink has taken its keys.
func (res *result) finishEncoding(sink eval.Sink) {
	if m, ok := res.Msg.(*pb.RangeResponse); ok && sink != nil {
		res.Msg, res.Body = nil, sink.(*wire.RangeEncoder).Finish(m)
	}
}

// rangeResponse returns the result as a decoded RangeResponse.
func (res *result) rangeResponse() (*pb.RangeResponse, error) {
	if m, ok := res.Msg.(*pb.RangeResponse); ok {
		return m, nil
	}
	m := &pb.RangeResponse{}
	return m, res.decode(m)
}

// decode decodes the body into m, and frees it.
func (res *result) decode(m proto.Message) error {
	if res.Body == nil {
		return link.ErrFrame
	}
	b := res.Body.Materialize()
	res.Body.Free()
	res.Body = nil
	if err := wire.Unmarshal(b, m); err != nil {
		return err
	}
	setRevision(m, res.Revision)
	return nil
}

// setRevision gives a response a header with a revision.
func setRevision(m proto.Message, rev int64) {
	h := &pb.ResponseHeader{Revision: rev}
	switch m := m.(type) {
	case *pb.RangeResponse:
		m.Header = h
	case *pb.PutResponse:
		m.Header = h
	case *pb.DeleteRangeResponse:
		m.Header = h
	case *pb.TxnResponse:
		m.Header = h
	}
}

func (res result) response() Response {
	return Response{Message: res.Msg, Body: res.Body, Revision: res.Revision, Shard: res.desc, Owner: res.owner}
}

func (res *result) partReply() (*kvdpb.PartReply, error) {
	if m, ok := res.Msg.(*kvdpb.PartReply); ok {
		return m, nil
	}
	if res.Body == nil {
		return nil, link.ErrFrame
	}
	m := &kvdpb.PartReply{}
	b := res.Body.Materialize()
	res.Body.Free()
	res.Body = nil
	if err := proto.Unmarshal(b, m); err != nil {
		return nil, fmt.Errorf("decode the reply to a step of a transaction: %w", err)
	}
	return m, nil
}
