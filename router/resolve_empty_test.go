package router

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/link"
	"github.com/kvd-io/kvd/shard"
)

// emptyReplica is a fake replica that has joined its shard but has not received any data or
// descriptor yet.
type emptyReplica struct{ Replica }

func (emptyReplica) Descriptor() *kvdpb.Descriptor { return nil }

func (emptyReplica) Resolve(context.Context, int64) (shard.Resolved, error) {
	return shard.Resolved{}, &shard.NotOwnerError{Shard: 7}
}

// The error of an empty replica must carry its shard ID. Otherwise the query would drop the result
// and would not try another member.
func TestErrorFromReplicaWithoutDescriptorIncludesShardID(t *testing.T) {
	var got link.Resolved
	resolveLocal(t.Context(), 1, []queriedReplica{{7, emptyReplica{}}}, func(a link.Resolved) { got = a })
	require.Error(t, got.Err)
	require.EqualValues(t, 7, got.Shard)
}
