package router

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// emptyReplica has joined its shard and received nothing yet.
type emptyReplica struct{ Replica }

func (emptyReplica) Descriptor() *kvdpb.Descriptor { return nil }

func (emptyReplica) Resolve(context.Context, int64) (shard.Resolved, error) {
	return shard.Resolved{}, &shard.NotOwnerError{Shard: 7}
}

// An error without its shard would be dropped, and no other member would be asked.
func TestResolveErrorOfEmptyReplicaNamesItsShard(t *testing.T) {
	var got resolved
	resolveLocal(t.Context(), 1, []askedReplica{{7, emptyReplica{}}}, func(a resolved) { got = a })
	require.Error(t, got.err)
	require.EqualValues(t, 7, got.Shard)
}
