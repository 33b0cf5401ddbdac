package coordinator

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/eval"
)

func TestTransactionThatIsNotReadyLeavesItsGroup(t *testing.T) {
	for status, want := range map[kvdpb.GroupTxnReply_Status]error{
		kvdpb.GroupTxnReply_FULL: nil, kvdpb.GroupTxnReply_LOST: ErrRetry, 99: ErrRetry,
	} {
		withCluster(t, func(t *testing.T, f *cluster) {
			f.on('b', inTurn(f.withStatus(status), f.execute), "acquire")
			require.ErrorIs(t, (<-f.submit(puts("a", "b"))).err, want, status)
			require.Equal(t, want == nil, len(f.received('a', "stage")) == 1)
		})
	}
}

func TestInconsistentReservationIsNotUsed(t *testing.T) {
	for _, reply := range []*kvdpb.PartReply{{FirstKey: firstKey('b')}, {FirstKey: firstKey('a'), Txns: []*kvdpb.GroupTxnReply{{}}}} {
		withCluster(t, func(t *testing.T, f *cluster) {
			f.on('b', inTurn(replyWith(reply), f.execute), "acquire")
			require.EqualValues(t, base+1, succeeds(t, f.submit(puts("a", "b"))).revision)
			require.Len(t, f.received('b', "acquire"), 2)
		})
	}
}

// generator makes random transactions on twelve keys in four shards.
type generator struct {
	*rand.Rand
	// revision is near the current revision.
	revision int64
}

func (g generator) flip() bool    { return g.IntN(2) == 0 }
func (g generator) key() []byte   { return []byte{byte('a' + g.IntN(4)), byte('0' + g.IntN(3))} }
func (g generator) value() []byte { return []byte{byte('0' + g.IntN(3))} }
func (g generator) near() int64   { return g.revision - 8 + g.Int64N(16) }

func (g generator) end() []byte {
	if g.flip() {
		return nil
	}
	return g.key()
}

func (g generator) txn() *pb.TxnRequest {
	c := &pb.Compare{Key: g.key(), RangeEnd: g.end(), Result: pb.Compare_CompareResult(g.IntN(4))}
	switch g.IntN(4) {
	case 0:
		c.Target, c.TargetUnion = pb.Compare_VALUE, &pb.Compare_Value{Value: g.value()}
	case 1:
		c.Target, c.TargetUnion = pb.Compare_MOD, &pb.Compare_ModRevision{ModRevision: g.near()}
	case 2:
		c.Target, c.TargetUnion = pb.Compare_CREATE, &pb.Compare_CreateRevision{CreateRevision: g.near()}
	}
	return &pb.TxnRequest{Compare: []*pb.Compare{c}, Success: g.branch(), Failure: g.branch()}
}

// branch writes no key twice, which the API would reject.
func (g generator) branch() (ops []*pb.RequestOp) {
	switch g.IntN(6) {
	case 0:
	case 1:
		ops = append(ops, &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: g.txn()}})
	case 2:
		del := &pb.DeleteRangeRequest{Key: g.key(), RangeEnd: g.end(), PrevKv: g.flip()}
		ops = append(ops, &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: del}})
	default:
		ops = puts(slices.Compact([]string{string(g.key()), string(g.key())})...).Success
		for _, op := range ops {
			op.GetRequestPut().Value, op.GetRequestPut().PrevKv = g.value(), g.flip()
		}
	}
	get := &pb.RangeRequest{
		Key: g.key(), RangeEnd: g.end(), Limit: g.Int64N(4), KeysOnly: g.flip(), CountOnly: g.IntN(6) == 0,
		SortOrder: pb.RangeRequest_SortOrder(g.IntN(3)), SortTarget: pb.RangeRequest_SortTarget(g.IntN(5)),
	}
	if g.IntN(6) == 0 {
		get.MinModRevision, get.MaxCreateRevision = g.near(), g.near()
	}
	return slices.Insert(ops, g.IntN(len(ops)+1), &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: get}})
}

func wrote(r *pb.TxnResponse) bool {
	return slices.ContainsFunc(r.GetResponses(), func(op *pb.ResponseOp) bool {
		return op.GetResponsePut() != nil || op.GetResponseDeleteRange().GetDeleted() > 0 || wrote(op.GetResponseTxn())
	})
}

func TestGroupsMatchSerialExecution(t *testing.T) {
	for _, local := range []string{"", "ab", "abcdefgh"} {
		t.Run("local shards: "+local, func(t *testing.T) { compareWithSerialExecution(t, local) })
	}
}

func compareWithSerialExecution(t *testing.T, localShards string) {
	random := testutil.SharedRand(testutil.NewSeed(t))
	withCluster(t, func(t *testing.T, f *cluster) {
		for _, shard := range localShards {
			f.owners[shard].Store(1)
		}
		type call struct {
			req     *pb.TxnRequest
			results <-chan result
			result
		}
		calls := make([]call, 2000)
		for i := range calls {
			req := generator{random, f.revision.Load()}.txn()
			calls[i] = call{req: req, results: f.submit(req)}
			if i%20 == 0 {
				sleep(5 * roundTrip)
			}
		}
		for i := range calls {
			calls[i].result = succeeds(t, calls[i].results)
		}
		// A transaction without effects follows the write of its revision.
		position := func(c call) int64 {
			if wrote(c.response) {
				return 2 * c.revision
			}
			return 2*c.revision + 1
		}
		slices.SortFunc(calls, func(a, b call) int { return cmp.Compare(position(a), position(b)) })
		keys, revision := storedKeys{}, int64(base)
		for _, c := range calls {
			want, err := eval.Txn(t.Context(), keys, c.req, eval.Bounds{})
			require.NoError(t, err)
			if len(want.Effects) > 0 {
				revision++
			}
			keys = apply(keys, revision, want.Effects)
			want.Finish(revision)
			require.True(t, proto.Equal(want.Txn, c.response), "%v\nwant %v\ngot  %v", c.req, want.Txn, c.response)
		}
		sleep(time.Second)
		require.Equal(t, fmt.Sprint(keys), fmt.Sprint(f.keys))
		require.Greater(t, slices.Max(f.groupSizes('b')), 5)
	})
}

func TestTransactionThatNeedsAnIncompleteRangeIsLarge(t *testing.T) {
	for _, owner := range []uint64{1, 2} {
		for _, countOnly := range []bool{false, true} {
			withCluster(t, func(t *testing.T, f *cluster) {
				f.owners['b'].Store(owner)
				f.on('b', replyWith(&kvdpb.PartReply{FirstKey: firstKey('b'), Txns: []*kvdpb.GroupTxnReply{{HeadsOnly: true}}}), "acquire")
				f.on('b', replyWith(&kvdpb.PartReply{More: true}), "scan")
				req := puts("a")
				req.Success = append(req.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestRange{
					RequestRange: &pb.RangeRequest{Key: []byte("b"), RangeEnd: []byte("c"), CountOnly: countOnly}}})
				require.ErrorIs(t, (<-f.submit(req)).err, ErrLarge)
				require.EqualValues(t, base, f.revision.Load())
			})
		}
	}
}
