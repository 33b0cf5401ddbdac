package forcenew

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/crossshard"
	"github.com/kvd-io/kvd/shard/shardstate"
)

var txnID = []byte("t")

func marshal(t *testing.T, m proto.Message) []byte {
	b, err := proto.Marshal(m)
	require.NoError(t, err)
	return b
}

func step(t *testing.T, c *kvdpb.ShardTransactions) []byte {
	return marshal(t, &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Transactions{Transactions: c}})
}

func decision(t *testing.T, revision int64) []byte {
	return step(t, &kvdpb.ShardTransactions{Decisions: []*kvdpb.TxnDecision{{Txn: txnID, Revision: revision}}})
}

func logOf(commands ...[]byte) commandSource {
	return func(fn func([]byte) error) error {
		for _, cmd := range commands {
			if err := fn(cmd); err != nil {
				return err
			}
		}
		return nil
	}
}

// audit examines two shards that meet at the key "m". Their stores are at revision 2.
func audit(t *testing.T, left, right [][]byte) partialTxns {
	var a txnAudit
	require.NoError(t, a.addShard([]byte("m"), &shardstate.State{LastRevision: 2}, logOf(right...), logOf(right...), false))
	require.NoError(t, a.addShard(nil, &shardstate.State{LastRevision: 2}, logOf(left...), logOf(left...), false))
	return a.result()
}

// anchorLogs returns the Raft logs of the two shards of a cross-shard transaction that commits at
// revision 9: a participant, and the anchor (the shard that stores the outcome).
func anchorLogs(t *testing.T) (participant, anchor [][]byte) {
	key, parts := []byte("z"), []*kvdpb.KeySpan{{Start: []byte("a")}}
	commit := command.Batch{Epoch: 1, Txns: []command.Txn{{
		Revision: 9, Effects: []mvcc.Effect{{Key: key, Version: 1}}, Subs: []int64{0},
		Record: marshal(t, &kvdpb.TxnRecord{Txn: txnID, Anchor: key, Participants: parts}),
	}}}
	prepare := step(t, &kvdpb.ShardTransactions{Prepares: []*kvdpb.Prepared{{Txn: txnID, Anchor: key, Participants: parts}}})
	return [][]byte{prepare, decision(t, 9)}, [][]byte{commit.Encode(), step(t, &kvdpb.ShardTransactions{Forgets: [][]byte{txnID}})}
}

func TestPartlyCommittedTxnIsDetectedForAnyRaftLogLengths(t *testing.T) {
	plain := []*kvdpb.KeySpan{{Start: []byte("a")}, {Start: []byte("m")}}
	stagedLog := func(key string, plain []*kvdpb.KeySpan, packed []byte) [][]byte {
		return [][]byte{step(t, &kvdpb.ShardTransactions{Prepares: []*kvdpb.Prepared{{
			Txn: txnID, Anchor: []byte(key), Participants: plain, PackedParticipants: packed,
			Staged: &kvdpb.StagedWrites{FirstRevision: 9, LastRevision: 10},
		}}}), decision(t, 10), step(t, &kvdpb.ShardTransactions{Forgets: [][]byte{txnID}})}
	}
	participant, anchor := anchorLogs(t)
	for name, x := range map[string]struct {
		left, right [][]byte
		// partial[i][j] is 'x' if the transaction is only partly committed when the left shard has
		// i log entries and the right shard has j.
		partial []string
	}{
		"parallel commit":     {stagedLog("a", plain, nil), stagedLog("m", plain, nil), []string{"..xx", "...x", "x...", "xx.."}},
		"packed participants": {stagedLog("a", nil, packedList()), stagedLog("m", nil, packedList()), []string{"..xx", "...x", "x...", "xx.."}},
		"anchor commit":       {participant, anchor, []string{".xx", "..x", "x.."}},
	} {
		for i, row := range x.partial {
			for j, mark := range row {
				var want partialTxns
				if mark == 'x' {
					want = partialTxns{count: 1, first: 9, lastComplete: 8}
				}
				require.Equal(t, want, audit(t, x.left[:i], x.right[:j]), "%s after %d left and %d right entries", name, i, j)
			}
		}
	}
}

func packedList() []byte {
	return crossshard.AppendParticipant(crossshard.AppendParticipant(nil, crossshard.Participant{Key: []byte("a")}), crossshard.Participant{Key: []byte("m")})
}

func TestStoredRecordWithPackedParticipantsRevealsPartlyCommittedTxn(t *testing.T) {
	var a txnAudit
	committed := &shardstate.State{LastRevision: 10}
	committed.Txns.Records = map[string]*kvdpb.TxnRecord{
		string(txnID): {Txn: txnID, Anchor: []byte("m"), Revision: 10, PackedParticipants: packedList()},
	}
	require.NoError(t, a.addShard(nil, &shardstate.State{LastRevision: 2}, logOf(), logOf(), false))
	require.NoError(t, a.addShard([]byte("m"), committed, logOf(), logOf(), true))
	require.Equal(t, 1, a.result().count)
}

func TestAbortedTxnIsNotReportedAsPartlyCommitted(t *testing.T) {
	participant, anchor := anchorLogs(t)
	require.Zero(t, audit(t, [][]byte{participant[0], decision(t, 0)}, anchor[:1]))
	require.Zero(t, audit(t, nil, [][]byte{abortRecord(t), anchor[0]}))
}

func abortRecord(t *testing.T) []byte {
	return step(t, &kvdpb.ShardTransactions{Aborts: []*kvdpb.TxnRecord{{Txn: txnID}}})
}

// All shards but the first have finished the group, and have then responded to a late inquiry.
func TestLateInquiryDoesNotHidePartlyCommittedGroup(t *testing.T) {
	for _, shards := range []int{1, 2, 70} {
		var participants []*kvdpb.KeySpan
		for i := range shards {
			participants = append(participants, &kvdpb.KeySpan{Start: []byte{byte(i)}})
		}
		for entries := range 5 {
			var a txnAudit
			for i, p := range participants {
				log := [][]byte{step(t, &kvdpb.ShardTransactions{Prepares: []*kvdpb.Prepared{{
					Txn: txnID, Anchor: p.Start, Participants: participants,
					Staged: &kvdpb.StagedWrites{FirstRevision: 9, LastRevision: 10, DeliverWithDecision: true},
				}}}), decision(t, 10), step(t, &kvdpb.ShardTransactions{Forgets: [][]byte{txnID}}), abortRecord(t)}
				if i == 0 {
					log = log[:entries]
				}
				require.NoError(t, a.addShard(p.Start, &shardstate.State{LastRevision: 2}, logOf(log...), logOf(log...), false))
			}
			var want partialTxns
			if shards > 1 && entries < 2 {
				want = partialTxns{count: 1, first: 9, lastComplete: 8}
			}
			require.Equal(t, want, a.result(), "%d shards, %d entries in the first", shards, entries)
		}
	}
}

func TestSuggestedRollbackRevisionIsLowerIfRaftLogWasTruncated(t *testing.T) {
	_, anchor := anchorLogs(t)
	var a txnAudit
	require.NoError(t, a.addShard(nil, &shardstate.State{LastRevision: 2}, logOf(), logOf(), false))
	require.NoError(t, a.addShard([]byte("m"), &shardstate.State{LastRevision: 9}, logOf(anchor...), logOf(), true))
	require.Equal(t, partialTxns{count: 1, first: 9, lastComplete: 2}, a.result())
}
