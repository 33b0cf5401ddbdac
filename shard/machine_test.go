package shard

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// A replica of a shard that a split created must stop if it has no initial store (seed), because it
// lacks the data from before the split.
func TestSplitChildFailsToInitializeWithoutParentData(t *testing.T) {
	seq := newFakeSequencer()
	born := wholeShard()
	born.Parent = 3
	n := newFakeGroup(t).addNode(seq, func(c *Config) { c.Descriptor = born })
	cmd, err := proto.Marshal(&kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Init{Init: &kvdpb.ShardInit{Descriptor_: born}}})
	require.NoError(t, err)
	err = n.replica.Apply(entryOf(1, cmd))
	require.ErrorContains(t, err, "has no seed")
	require.Error(t, n.replica.Apply(entryOf(1, []byte{0xff})), "a command that nobody understands")
	require.Error(t, n.replica.Apply(entryOf(1, []byte{1, 0xff})), "a batch that nobody understands")
	index, _ := n.replica.Applied()
	require.Zero(t, index)
}

func TestUnknownFieldInTransactionStepIsDetected(t *testing.T) {
	staged := &kvdpb.StagedWrites{FirstRevision: 2}
	decode := func() error {
		cmd, err := proto.Marshal(&kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Transactions{
			Transactions: &kvdpb.ShardTransactions{Prepares: []*kvdpb.Prepared{{Staged: staged}}}}})
		require.NoError(t, err)
		return decodeCommand(cmd, &kvdpb.ShardCommand{})
	}
	require.NoError(t, decode())
	staged.ProtoReflect().SetUnknown([]byte{15 << 3, 1})
	require.ErrorContains(t, decode(), "a field of StagedWrites was written by a newer kvd")
}
