package simulation

import (
	"context"
	"errors"
	"io"
	"math"
	"math/rand/v2"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/tests/traffic"
)

// variedKV is a KV client that varies requests according to the round's features, for example with
// large values or more read options. It changes each request in place, so that the recorded history
// holds the request that was really sent.
type variedKV struct {
	pb.KVClient
	r   *round
	rng *rand.Rand
}

// maxPadding limits the total bytes that one round adds to values to make them large. This also
// limits the round's CPU time.
const maxPadding = 1 << 20

// Put implements pb.KVClient.
func (v variedKV) Put(ctx context.Context, req *pb.PutRequest, opts ...grpc.CallOption) (*pb.PutResponse, error) {
	v.varyPut(req)
	return v.KVClient.Put(ctx, req, opts...)
}

// Txn implements pb.KVClient.
func (v variedKV) Txn(ctx context.Context, req *pb.TxnRequest, opts ...grpc.CallOption) (*pb.TxnResponse, error) {
	v.varyTxn(req)
	return v.KVClient.Txn(ctx, req, opts...)
}

// Range implements pb.KVClient.
func (v variedKV) Range(ctx context.Context, req *pb.RangeRequest, opts ...grpc.CallOption) (*pb.RangeResponse, error) {
	if !v.r.has("range-streams") || req.SortOrder != pb.RangeRequest_NONE || v.rng.IntN(2) == 0 {
		v.varyRange(req)
		return v.KVClient.Range(ctx, req, opts...)
	}
	stream, err := v.RangeStream(ctx, req, opts...)
	if err != nil {
		return nil, err
	}
	merged := &pb.RangeResponse{}
	v.r.Counts["range streams"]++
	return merged, receiveAll(stream.Recv, func(part *pb.RangeStreamResponse) { proto.Merge(merged, part.RangeResponse) })
}

// receiveAll reads a stream to its end.
func receiveAll[T any](receive func() (T, error), take func(T)) error {
	for {
		message, err := receive()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		take(message)
	}
}

func (v variedKV) varyTxn(req *pb.TxnRequest) {
	for _, op := range slices.Concat(req.Success, req.Failure) {
		switch part := op.Request.(type) {
		case *pb.RequestOp_RequestPut:
			v.varyPut(part.RequestPut)
		case *pb.RequestOp_RequestRange:
			v.varyRange(part.RequestRange)
		case *pb.RequestOp_RequestTxn:
			v.varyTxn(part.RequestTxn)
		}
	}
}

// varyPut pads some values to 1 to 8 KiB, which is around the size at which Pebble stores values in
// blob files. It makes a few values so large that the Raft log stores them in a separate file. Only
// half of the padded values are compressible.
func (v variedKV) varyPut(req *pb.PutRequest) {
	if v.rng.IntN(6) != 0 || v.r.padding >= maxPadding || !v.r.has("large-values") {
		return
	}
	size := int(1024 * math.Pow(8, v.rng.Float64()))
	if v.rng.IntN(300) == 0 {
		size = 64<<10 + v.rng.IntN(128<<10)
	}
	v.r.padding += size
	v.r.Counts["large values"]++
	req.Value = append(req.Value, randomText(v.rng, size, pick(v.rng, []uint{1, 58}))...)
}

// randomText returns size random bytes. alphabet is the number of different byte values to choose
// from.
func randomText(rng *rand.Rand, size int, alphabet uint) []byte {
	text := make([]byte, size)
	for i := range text {
		text[i] = 'A' + byte(rng.UintN(alphabet))
	}
	return text
}

// varyRange randomly adds range options, such as sort orders and revision filters, that the clients
// of package traffic do not use.
func (v variedKV) varyRange(req *pb.RangeRequest) {
	if !v.r.has("read-options") || req.SortOrder != pb.RangeRequest_NONE {
		return
	}
	switch v.rng.IntN(8) {
	case 0:
		req.SortOrder, req.Limit = pb.RangeRequest_DESCEND, v.rng.Int64N(traffic.Keys)
	case 1:
		// Values are unique, so this order has no ties.
		if !req.KeysOnly {
			req.SortOrder, req.SortTarget = pb.RangeRequest_ASCEND, pb.RangeRequest_VALUE
		}
	case 2:
		filter := pick(v.rng, []*int64{&req.MinModRevision, &req.MaxModRevision, &req.MinCreateRevision, &req.MaxCreateRevision})
		*filter = v.r.recentRevision(v.rng)
	case 3:
		req.KeysOnly = true
	case 4:
		req.Limit = v.rng.Int64N(traffic.Keys)
	case 5:
		req.CountOnly = true
	}
}

// recentRevision returns a revision that the store has reached. It may be compacted.
func (r *round) recentRevision(rng *rand.Rand) int64 {
	return max(1, r.traffic.Seen()-rng.Int64N(1<<rng.IntN(10)))
}

// allKeys returns a request that reads the whole key range that the clients of package traffic use.
func allKeys() *pb.RangeRequest {
	return &pb.RangeRequest{Key: []byte(traffic.Begin), RangeEnd: []byte(traffic.End)}
}
