package router

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/link"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/ownership"
)

// Every error that affects routing keeps its meaning when it is encoded and decoded.
func TestRoutingErrorsSurviveEncodingRoundTrip(t *testing.T) {
	d := &kvdpb.Descriptor{Shard: 4, Start: []byte{1}, End: []byte{2}, Generation: 5}
	for _, err := range []error{
		&shard.NotOwnerError{Shard: 1, Owner: 1 << 63, Epoch: 3},
		&shard.AmbiguousError{Shard: 1, Cause: errors.New("why")},
		&shard.WrongRangeError{Shard: 1},
		&ownership.ErrNotServing{SeqEpoch: 9},
		shard.ErrSpanMoving, shard.ErrClosed, link.ErrNoReplica, link.ErrTooLarge, ownership.ErrNoSequencer,
		rpctypes.ErrGRPCCompacted, rpctypes.ErrGRPCNoSpace,
	} {
		f, decodeErr := link.DecodeReplyFrame(link.AppendReplyError(nil, 3, fmt.Errorf("wrapped: %w", err), clientError))
		require.NoError(t, decodeErr)
		require.Equal(t, uint64(3), f.ID)
		require.Equal(t, judge(err), judge(f.Err))
		if status.Code(err) != codes.Unknown {
			requireStatus(t, err, f.Err)
			continue
		}
		require.Equal(t, err, f.Err)
	}
	f, err := link.DecodeReplyFrame(link.AppendReplyError(nil, 3, &shard.WrongRangeError{Shard: 1, Descriptors: []*kvdpb.Descriptor{d}}, clientError))
	require.NoError(t, err)
	var wrong *shard.WrongRangeError
	require.ErrorAs(t, f.Err, &wrong)
	require.True(t, proto.Equal(d, wrong.Descriptors[0]))

	for _, err := range []error{context.Canceled, context.DeadlineExceeded} {
		f, decodeErr := link.DecodeReplyFrame(link.AppendReplyError(nil, 3, err, clientError))
		require.NoError(t, decodeErr)
		require.NotEqual(t, f.Err, ownerContextError(f.Err))
	}
	const long = 8 << 10
	f, err = link.DecodeReplyFrame(link.AppendReplyError(nil, 3, errors.New(strings.Repeat("x", long)), clientError))
	require.NoError(t, err)
	require.Equal(t, final, judge(f.Err))
	require.Less(t, len(f.Err.Error()), long)
}
