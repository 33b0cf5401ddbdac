package protoutil

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestUnknownFieldsAreFoundAtAnyDepth(t *testing.T) {
	span, staged := &kvdpb.KeySpan{}, &kvdpb.StagedWrites{}
	prepared := &kvdpb.Prepared{Participants: []*kvdpb.KeySpan{{}, span, {}}, Staged: staged}
	command := &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Transactions{
		Transactions: &kvdpb.ShardTransactions{Prepares: []*kvdpb.Prepared{prepared, {}}},
	}}
	require.NoError(t, CheckKnownFields(command))
	unknown := protowire.AppendVarint(protowire.AppendTag(nil, 999, protowire.VarintType), 1)
	for _, m := range []proto.Message{command, prepared, span, staged} {
		m.ProtoReflect().SetUnknown(unknown)
		require.ErrorContains(t, CheckKnownFields(command), "a field of "+string(m.ProtoReflect().Descriptor().Name())+" ")
		m.ProtoReflect().SetUnknown(nil)
	}
}
