package e2e

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// testRequestErrors sends invalid requests and expects etcd's error codes and messages.
func testRequestErrors(t *testing.T, e *env, p string) {
	e.put(t, p+"a", "1")
	rev := e.revision(t)
	key := []byte(p + "a")
	ctx := testcluster.Context(t)
	put := func(r *pb.PutRequest) func(context.Context) error {
		return func(ctx context.Context) error { _, err := e.kv().Put(ctx, r); return err }
	}
	rng := func(r *pb.RangeRequest) func(context.Context) error {
		return func(ctx context.Context) error { _, err := e.kv().Range(ctx, r); return err }
	}
	del := func(r *pb.DeleteRangeRequest) func(context.Context) error {
		return func(ctx context.Context) error { _, err := e.kv().DeleteRange(ctx, r); return err }
	}
	stream := func(r *pb.RangeRequest) func(context.Context) error {
		return func(ctx context.Context) error {
			s, err := e.kv().RangeStream(ctx, r)
			if err != nil {
				return err
			}
			_, err = s.Recv()
			return err
		}
	}
	compact := func(r *pb.CompactionRequest) func(context.Context) error {
		return func(ctx context.Context) error { _, err := e.kv().Compact(ctx, r); return err }
	}
	noSort := status.Error(codes.Unimplemented, "RangeStream does not support custom sort orders")
	noFilter := status.Error(codes.Unimplemented, "RangeStream does not support revision filters")
	for _, c := range []struct {
		name string
		call func(context.Context) error
		want error
	}{
		{"put without key", put(&pb.PutRequest{Value: []byte("v")}), rpctypes.ErrGRPCEmptyKey},
		{"put: ignore value, with value", put(&pb.PutRequest{Key: key, Value: []byte("v"), IgnoreValue: true}), rpctypes.ErrGRPCValueProvided},
		{"put: ignore lease, with lease", put(&pb.PutRequest{Key: key, Lease: 1, IgnoreLease: true}), rpctypes.ErrGRPCLeaseProvided},
		{"put: ignore value of no key", put(&pb.PutRequest{Key: []byte(p + "none"), IgnoreValue: true}), rpctypes.ErrGRPCKeyNotFound},
		{"put: ignore lease of no key", put(&pb.PutRequest{Key: []byte(p + "none"), IgnoreLease: true}), rpctypes.ErrGRPCKeyNotFound},
		{"put with a lease that is not there", put(&pb.PutRequest{Key: key, Lease: 123456}), rpctypes.ErrGRPCLeaseNotFound},
		{"range without key", rng(&pb.RangeRequest{}), rpctypes.ErrGRPCEmptyKey},
		{"range: unknown sort order", rng(&pb.RangeRequest{Key: key, SortOrder: 100}), rpctypes.ErrGRPCInvalidSortOption},
		{"range: unknown sort target", rng(&pb.RangeRequest{Key: key, SortTarget: 100}), rpctypes.ErrGRPCInvalidSortOption},
		{"range: future revision", rng(&pb.RangeRequest{Key: key, Revision: rev + 1000}), rpctypes.ErrGRPCFutureRev},
		{"stream without key", stream(&pb.RangeRequest{}), rpctypes.ErrGRPCEmptyKey},
		{"stream: unknown sort target", stream(&pb.RangeRequest{Key: key, SortTarget: 100}), rpctypes.ErrGRPCInvalidSortOption},
		{"stream: descending", stream(&pb.RangeRequest{Key: key, SortOrder: pb.RangeRequest_DESCEND}), noSort},
		{"stream: sorted by value", stream(&pb.RangeRequest{Key: key, SortTarget: pb.RangeRequest_VALUE, SortOrder: pb.RangeRequest_ASCEND}), noSort},
		{"stream: filter", stream(&pb.RangeRequest{Key: key, MinModRevision: 1}), noFilter},
		{"stream: filter by creation", stream(&pb.RangeRequest{Key: key, MaxCreateRevision: 1}), noFilter},
		{"stream: future revision", stream(&pb.RangeRequest{Key: key, Revision: rev + 1000}), rpctypes.ErrGRPCFutureRev},
		{"delete without key", del(&pb.DeleteRangeRequest{}), rpctypes.ErrGRPCEmptyKey},
		{"compaction of the future", compact(&pb.CompactionRequest{Revision: rev + 1000}), rpctypes.ErrGRPCFutureRev},
	} {
		wantStatus(t, c.name, c.call(ctx), c.want)
	}
	if got := e.revision(t); got != rev {
		t.Errorf("refused requests moved the revision from %d to %d", rev, got)
	}
}

func then(ops ...*pb.RequestOp) *pb.TxnRequest { return &pb.TxnRequest{Success: ops} }

func rawPut(r *pb.PutRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}}
}

func rawGet(r *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
}

func opPut(key, value string) *pb.RequestOp {
	return rawPut(&pb.PutRequest{Key: []byte(key), Value: []byte(value)})
}

func opDelete(key, end string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: []byte(key), RangeEnd: []byte(end)}}}
}

func opGet(key, end string) *pb.RequestOp {
	return rawGet(&pb.RangeRequest{Key: []byte(key), RangeEnd: []byte(end)})
}

func opTxn(t *pb.TxnRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: t}}
}

func many(n int, f func(i int) *pb.RequestOp) []*pb.RequestOp {
	var ops []*pb.RequestOp
	for i := range n {
		ops = append(ops, f(i))
	}
	return ops
}

// testTxnErrors sends transactions that etcd rejects, and similar ones that it accepts.
func testTxnErrors(t *testing.T, e *env, p string) {
	k := func(s string) string { return p + s }
	numbered := func(i int) *pb.RequestOp { return opPut(k(fmt.Sprintf("n%03d", i)), "v") }
	compares := func(n int) (cs []*pb.Compare) {
		for range n {
			cs = append(cs, &pb.Compare{Key: []byte(k("c")), Target: pb.Compare_VERSION, Result: pb.Compare_EQUAL, TargetUnion: &pb.Compare_Version{}})
		}
		return cs
	}
	nest := func(depth int, inner []*pb.RequestOp) *pb.TxnRequest {
		r := &pb.TxnRequest{Success: inner}
		for range depth {
			r = &pb.TxnRequest{Success: []*pb.RequestOp{opTxn(r)}}
		}
		return r
	}
	branches := func(success, failure *pb.RequestOp) *pb.TxnRequest {
		r := &pb.TxnRequest{Failure: []*pb.RequestOp{failure}}
		if success != nil {
			r.Success = []*pb.RequestOp{success}
		}
		return r
	}
	putA1, putA2, deleteAC := opPut(k("a"), "1"), opPut(k("a"), "2"), opDelete(k("a"), k("c"))
	for _, c := range []struct {
		name string
		req  *pb.TxnRequest
		want error
	}{
		{"128 operations", &pb.TxnRequest{Success: many(128, numbered)}, nil},
		{"129 operations", &pb.TxnRequest{Success: many(129, numbered)}, rpctypes.ErrGRPCTooManyOps},
		{"129 operations in the other branch", &pb.TxnRequest{Failure: many(129, numbered)}, rpctypes.ErrGRPCTooManyOps},
		{"129 compares", &pb.TxnRequest{Compare: compares(129)}, rpctypes.ErrGRPCTooManyOps},
		{"128 of each", &pb.TxnRequest{Compare: compares(128), Success: many(128, numbered), Failure: many(128, numbered)}, nil},
		{"nested: what the outer leaves over", nest(1, many(127, numbered)), nil},
		{"nested: more than the outer leaves over", nest(1, many(128, numbered)), rpctypes.ErrGRPCTooManyOps},
		{"nested deeply: more than is left", nest(3, many(126, numbered)), rpctypes.ErrGRPCTooManyOps},
		{"compare without key", &pb.TxnRequest{Compare: []*pb.Compare{{}}}, rpctypes.ErrGRPCEmptyKey},
		{"put without key", then(opPut("", "v")), rpctypes.ErrGRPCEmptyKey},
		{"put without key in the branch not taken", branches(nil, opPut("", "v")), rpctypes.ErrGRPCEmptyKey},
		{"range without key, nested", nest(2, []*pb.RequestOp{opGet("", "")}), rpctypes.ErrGRPCEmptyKey},
		{"delete without key", then(opDelete("", "")), rpctypes.ErrGRPCEmptyKey},
		{"an empty operation", then(&pb.RequestOp{}), rpctypes.ErrGRPCKeyNotFound},
		{"ignore value of no key", then(rawPut(&pb.PutRequest{Key: []byte(k("none")), IgnoreValue: true})), rpctypes.ErrGRPCKeyNotFound},
		{"one key put twice", then(putA1, putA2), rpctypes.ErrGRPCDuplicateKey},
		{"one key put in both branches", branches(putA1, putA2), nil},
		{"put in a deleted interval", then(deleteAC, opPut(k("b"), "1")), rpctypes.ErrGRPCDuplicateKey},
		{"put at the end of a deleted interval", then(deleteAC, opPut(k("c"), "1")), nil},
		{"put of a deleted key", then(putA1, opDelete(k("a"), "")), rpctypes.ErrGRPCDuplicateKey},
		{"overlapping deletes", then(deleteAC, opDelete(k("b"), k("d"))), nil},
		{"put outside and nested", then(putA1, opTxn(then(putA2))), rpctypes.ErrGRPCDuplicateKey},
		{"put in two nested", then(opTxn(then(putA1)), opTxn(branches(nil, putA2))), rpctypes.ErrGRPCDuplicateKey},
		{"put in both branches of one nested", then(opTxn(branches(putA1, putA2))), nil},
		{"delete outside, put nested", then(deleteAC, opTxn(then(opPut(k("b"), "2")))), rpctypes.ErrGRPCDuplicateKey},
		{"delete nested, put outside", then(opTxn(then(deleteAC)), opPut(k("b"), "2")), rpctypes.ErrGRPCDuplicateKey},
		{"range of the future", then(rawGet(&pb.RangeRequest{Key: []byte(k("a")), Revision: 1 << 40})), rpctypes.ErrGRPCFutureRev},
		{"lease that is not there", then(rawPut(&pb.PutRequest{Key: []byte(k("a")), Lease: 123456})), rpctypes.ErrGRPCLeaseNotFound},
	} {
		before := e.revision(t)
		_, err := e.kv().Txn(testcluster.Context(t), c.req)
		if c.want == nil {
			assert.NoError(t, err, "%s", c.name)
			continue
		}
		wantStatus(t, c.name, err, c.want)
		if after := e.revision(t); after != before {
			t.Errorf("%s: refused, but the revision went from %d to %d", c.name, before, after)
		}
	}
	if n := e.get(t, k("a"), clientRange(k("b"))).Count; n > 1 {
		t.Errorf("%d keys between a and b", n)
	}
}

// testOversizedRequests checks that the server rejects requests above --max-request-bytes, that
// gRPC rejects much larger ones, and that neither loses data.
func testOversizedRequests(t *testing.T, e *env, p string) {
	key := []byte(p + "big")
	value := func(n int) []byte { return []byte(strings.Repeat("x", n)) }
	ctx := testcluster.Context(t)
	if _, err := e.kv().Put(ctx, &pb.PutRequest{Key: key, Value: value(1500 << 10)}); err != nil {
		t.Errorf("a value of 1500 KiB: %v", err)
	}
	before := e.revision(t)
	_, err := e.kv().Put(ctx, &pb.PutRequest{Key: key, Value: value(1600 << 10)})
	wantStatus(t, "a value of 1600 KiB", err, rpctypes.ErrGRPCRequestTooLarge)
	_, err = e.kv().Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{opPut(p+"b1", string(value(800<<10))), opPut(p+"b2", string(value(800<<10)))}})
	wantStatus(t, "two values of 800 KiB in a transaction", err, rpctypes.ErrGRPCRequestTooLarge)
	_, err = e.kv().Put(ctx, &pb.PutRequest{Key: key, Value: value(8 << 20)}, grpc.MaxCallSendMsgSize(16<<20))
	if status.Code(err) != codes.ResourceExhausted {
		t.Errorf("a value of 8 MiB: %v", err)
	}
	if got := e.get(t, p+"big"); got.Header.Revision != before || len(got.Kvs) != 1 || len(got.Kvs[0].Value) != 1500<<10 {
		t.Errorf("after refused puts: revision %d, was %d; %d keys", got.Header.Revision, before, len(got.Kvs))
	}
	e.del(t, p+"big")
}
