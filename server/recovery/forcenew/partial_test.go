package forcenew

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/crossshard"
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

// end is a replica at the end of its log. Its store is at revision 2.
type end struct {
	start string
	log   [][]byte
}

// audit returns the first revisions of the partial commits in some replicas.
func audit(t *testing.T, ends ...end) (partial []int64) {
	txns, survivors := traces{}, crossshard.Survivors{}
	for _, e := range ends {
		r := crossshard.Remains{Start: []byte(e.start), Revision: 2, Prepared: map[string]bool{}}
		for _, cmd := range e.log {
			c, revision, err := txns.noteCommand(cmd)
			require.NoError(t, err)
			if revision != 0 {
				r.Revision = txns[string(txnID)].Revision
			}
			if steps := c.GetTransactions(); len(steps.GetPrepares())+len(steps.GetDecisions()) > 0 {
				r.Prepared[string(txnID)] = len(steps.Prepares) > 0
			}
		}
		survivors = append(survivors, r)
	}
	for _, p := range survivors.Audit(txns.committed(survivors)).Partial {
		partial = append(partial, p.FirstRevision)
	}
	return partial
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
		"parallel commit":     {stagedLog("a", plain, nil), stagedLog("m", plain, nil), []string{"..xx", "....", "x...", "x..."}},
		"packed participants": {stagedLog("a", nil, packedList()), stagedLog("m", nil, packedList()), []string{"..xx", "....", "x...", "x..."}},
		"anchor commit":       {participant, anchor, []string{".xx", "...", "x.."}},
	} {
		for i, row := range x.partial {
			for j, mark := range row {
				var want []int64
				if mark == 'x' {
					want = []int64{9}
				}
				require.Equal(t, want, audit(t, end{"", x.left[:i]}, end{"m", x.right[:j]}), "%s after %d left and %d right entries", name, i, j)
			}
		}
	}
}

func packedList() []byte {
	return crossshard.AppendParticipant(crossshard.AppendParticipant(nil, crossshard.Participant{Key: []byte("a")}), crossshard.Participant{Key: []byte("m")})
}

func TestAbortedTxnIsNotReportedAsPartlyCommitted(t *testing.T) {
	participant, anchor := anchorLogs(t)
	require.Zero(t, audit(t, end{"", [][]byte{participant[0], decision(t, 0)}}, end{"m", anchor[:1]}))
	require.Zero(t, audit(t, end{}, end{"m", [][]byte{abortRecord(t), anchor[0]}}))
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
			var ends []end
			for i, p := range participants {
				log := [][]byte{step(t, &kvdpb.ShardTransactions{Prepares: []*kvdpb.Prepared{{
					Txn: txnID, Anchor: p.Start, Participants: participants,
					Staged: &kvdpb.StagedWrites{FirstRevision: 9, LastRevision: 10, DeliverWithDecision: true},
				}}}), decision(t, 10), step(t, &kvdpb.ShardTransactions{Forgets: [][]byte{txnID}}), abortRecord(t)}
				if i == 0 {
					log = log[:entries]
				}
				ends = append(ends, end{string(p.Start), log})
			}
			var want []int64
			if shards > 1 && entries == 0 {
				want = []int64{9}
			}
			require.Equal(t, want, audit(t, ends...), "%d shards, %d entries in the first", shards, entries)
		}
	}
}
