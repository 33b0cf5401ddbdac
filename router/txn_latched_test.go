package router

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/router/link"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/ownership"
)

// describeParts formats each shard's portion of a transaction: its spans, with "w" for writes, and
// the keys that are prefetched with the latches.
func describeParts(a *latchedTxn) (out []string) {
	for _, p := range a.parts {
		s := ""
		for _, sp := range p.spans {
			s += keyspace.Span{Start: sp.Start, End: sp.End}.String()
			if sp.Write {
				s += "w"
			}
			s += " "
		}
		for _, k := range p.reads {
			s += fmt.Sprintf("read %s ", k[1:])
		}
		for _, k := range p.heads {
			s += fmt.Sprintf("head %s ", k[1:])
		}
		out = append(out, s)
	}
	return out
}

// A transaction's shards are sorted in key order, whatever the order of its operations, because
// latching in that order prevents deadlocks. Ranges are divided at shard boundaries.
func TestCrossShardTransactionIsDividedByShardInKeyOrder(t *testing.T) {
	w := newWorld(t, 1, "g", "p")
	a := &latchedTxn{x: w.member(1).router.txns, req: &pb.TxnRequest{
		Compare: []*pb.Compare{{Key: []byte("z")}},
		Success: []*pb.RequestOp{
			{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: []byte("e"), RangeEnd: []byte("k")}}},
			{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Failure: []*pb.RequestOp{op1("a")}}}},
		},
		Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("h")}}}},
	}}
	require.NoError(t, a.plan())
	require.Equal(t, []string{
		`["e", "g")w ["a", "a\x00")w head a `,
		`["g", "k")w ["h", "h\x00") read h `,
		`["z", "z\x00") head z `,
	}, describeParts(a))
	require.Equal(t, `["a", "g")`, a.parts[0].extent.String())
	require.Nil(t, a.partOf(keyspace.User([]byte("m"))))

	// narrow keeps only the used shards, in order.
	a.parts[0].used, a.parts[1].used = true, true
	a.narrow()
	require.Len(t, a.parts, 2)
	require.Equal(t, `["g", "k")`, a.parts[1].extent.String())
}

// Before the commit, routing and latch errors cause a retry. Timeouts and auth errors do not.
func TestTxnCoordinatorRetriesRoutingAndLatchErrorsButNotTimeouts(t *testing.T) {
	var aborted *errAgain
	for _, err := range []error{errSplit, shard.ErrLatchLost, shard.ErrSpanMoving, link.ErrConnectionLost, errNoRoute, &shard.NotOwnerError{}} {
		require.ErrorAs(t, again(err), &aborted)
		require.ErrorIs(t, again(err), err)
	}
	for _, err := range []error{errTimeout, ownership.ErrOldAuth} {
		require.NotErrorAs(t, again(err), &aborted)
	}
	require.NoError(t, again(nil))
}
