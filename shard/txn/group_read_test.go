package txn

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// endlessScans is a Reader whose scans find one key, and then only deleted ones.
type endlessScans struct{ Reader }

func (endlessScans) Range(ctx context.Context, span keyspace.Span, _ mvcc.RangeOptions, fn func(*mvccpb.KeyValue) bool) error {
	fn(&mvccpb.KeyValue{Key: span.Start})
	<-ctx.Done()
	return ctx.Err()
}

func TestSlowScansDelayAGroupOnceAndReturnNoPartialRange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, began := groupReader{stored: endlessScans{}, ctx: t.Context()}, time.Now()
		for _, want := range []kvdpb.GroupTxnReply_Status{kvdpb.GroupTxnReply_READY, kvdpb.GroupTxnReply_FULL} {
			reply := &kvdpb.GroupTxnReply{Status: kvdpb.GroupTxnReply_READY, HeadsOnly: true}
			require.NoError(t, r.readTxn(&kvdpb.GroupTxn{Keys: []*kvdpb.KeyAccess{{Start: userKeys.Start, End: userKeys.End}}}, reply))
			require.Equal(t, want, reply.Status)
			require.True(t, reply.HeadsOnly)
			require.Empty(t, reply.Values)
		}
		require.Equal(t, scanTimeout, time.Since(began))
	})
}
