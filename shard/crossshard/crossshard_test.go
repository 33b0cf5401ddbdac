package crossshard

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestHasQuorumRequiresMajorityOfConnectedVoters(t *testing.T) {
	const up, down = 1, 2
	has := func(replicas []*kvdpb.Replica) bool {
		return HasQuorum(&kvdpb.Descriptor{Replicas: replicas}, func(member uint64) bool { return member == up })
	}
	require.True(t, has(nil))
	require.True(t, has([]*kvdpb.Replica{{Member: up}, {Member: up}, {Member: down}}))
	require.False(t, has([]*kvdpb.Replica{{Member: up}, {Member: down}}))
	require.False(t, has([]*kvdpb.Replica{{Member: up}, {Member: down}, {Member: up, NonVoting: true}}))
	require.True(t, has([]*kvdpb.Replica{{Member: up}, {Member: down, Leaving: true}}), "it may have left")
	require.True(t, has([]*kvdpb.Replica{{Member: up}, {Member: down}, {Member: up, NonVoting: true, Joining: true}}), "it may vote")
}

func twoParts(revision int64) Commit {
	return CommitOf(&kvdpb.Prepared{Anchor: []byte("z"), Participants: []*kvdpb.KeySpan{{Start: []byte("a")}}}, revision)
}

func TestLedgerListsCommitsThatOnlySomeShardsHaveApplied(t *testing.T) {
	var l Ledger
	l.Applied(1, twoParts(5))
	l.Applied(2, twoParts(5))
	l.Applied(1, twoParts(6))
	l.Applied(1, twoParts(6)) // a rebuilt replica repeats the log
	commits, _ := l.Observe(func() { l.Applied(2, twoParts(6)) })
	require.Len(t, commits, 1)
	require.EqualValues(t, 6, commits[0].First)
	commits, _ = l.Observe(func() {})
	require.Empty(t, commits)
}

func TestCrossShardLedgerDropsOldestEntriesWhenFull(t *testing.T) {
	var l Ledger
	for i := range int64(5 * generationSize) {
		l.Applied(1, twoParts(i+1))
	}
	commits, dropped := l.Observe(func() {})
	require.Len(t, commits, 2*generationSize)
	require.EqualValues(t, 3*generationSize, dropped)
}

func TestLedgerListsGroupOfAnySizeUntilItsLastPartIsApplied(t *testing.T) {
	for _, shards := range []int{1, 2, 70} {
		p := &kvdpb.Prepared{Staged: &kvdpb.StagedWrites{FirstRevision: 4, LastRevision: 5}}
		for i := range shards {
			p.Participants = append(p.Participants, &kvdpb.KeySpan{Start: []byte{byte(i)}})
		}
		var l Ledger
		for i, part := range p.Participants {
			p.Anchor = part.Start
			l.Applied(uint64(i), CommitOf(p, 5))
			commits, _ := l.Observe(func() {})
			require.Len(t, commits, min(1, shards-1-i), "after %d of %d parts", i+1, shards)
		}
	}
}
