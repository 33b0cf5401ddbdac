package backupcmd

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/crossshard"
)

func TestDefectsOfSnapshotsWithoutQuorumAreExplained(t *testing.T) {
	for _, version := range []string{"3.7.0", "3.7.0-rc.1", "3.7.0" + noQuorumSuffix} {
		require.Empty(t, describeDefect(version))
	}
	for label, want := range map[string]string{
		crossshard.OmittedWrites.Label(7): "omits all writes after revision 7,",
		crossshard.PartialTxn.Label(8):    "contains only a part of a transaction after revision 8",
		crossshard.UncheckedTxns.Label(9): "may contain only a part of a transaction after revision 9,",
	} {
		require.Contains(t, describeDefect("3.7.0"+label+noQuorumSuffix), want)
	}
}

func TestSnapshotWarningListsRangesThatMayLackWrites(t *testing.T) {
	key := keyspace.User([]byte("b\x1b"))
	sent := &kvdpb.SnapshotGaps{Total: 3, Shards: 9, Gaps: []*kvdpb.SnapshotGap{
		{Shard: 2, Keys: &kvdpb.KeySpan{Start: keyspace.Min(), End: key}, Revision: 7},
		{Shard: 5, Keys: &kvdpb.KeySpan{Start: key, End: keyspace.Max()}, Revision: 8},
	}}
	require.Equal(t, `Shards that may lack acknowledged writes: 3 of 9
  shard 2, (start) to "b\x1b": writes after revision 7
  shard 5, "b\x1b" to (end): writes after revision 8
  and 1 more, which the member's log lists
`, describeGaps(crossshard.ParseGaps(crossshard.GapsTrailer(sent))))
	require.Empty(t, describeGaps(crossshard.ParseGaps(nil)))
}
