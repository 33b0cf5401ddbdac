package txn

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// firstShard is the first participant of a transaction. It answers the other participants' queries.
type firstShard struct {
	Tenure
	Resolver
	table *Table
	start []byte
	reply *kvdpb.PartReply
	err   error
}

func (s *firstShard) Served() keyspace.Span                  { return keyspace.Key(s.start) }
func (*firstShard) Serveable([]keyspace.Span) error          { return nil }
func (s *firstShard) Done(reply *kvdpb.PartReply, err error) { s.reply, s.err = reply, err }

func (s *firstShard) Inquire(_ context.Context, r *kvdpb.TxnRecord) (*kvdpb.PartReply, error) {
	s.table.doInquire(&Request{Part: &kvdpb.PartRequest{Txn: r.Txn}, Done: s.Done}, &kvdpb.PartInquire{Record: r})
	return s.reply, s.err
}

// The first shard cannot log the commit while an anchor commit is undecided, which in turn waits
// for the second shard to learn of the commit.
func TestWideTransactionRecoversBeforeItsFirstShardLogsTheCommit(t *testing.T) {
	const id, revision = "wide", 305
	var shards []*kvdpb.KeySpan
	for i := range maxMutualRecovery + 1 {
		shards = append(shards, &kvdpb.KeySpan{Start: fmt.Appendf(nil, "k%03d", i)})
	}
	stagedIn := func(i int) *kvdpb.Prepared {
		return &kvdpb.Prepared{Txn: []byte(id), Anchor: shards[i].Start, Participants: shards, Staged: &kvdpb.StagedWrites{LastRevision: revision}}
	}
	first := &firstShard{start: shards[0].Start}
	first.table = &Table{env: Env{Horizon: &ownership.Horizon{}, Tenure: first}}
	first.table.mu.byID = map[string]*part{
		id:              {phase: partPrepared, prepared: stagedIn(0)},
		"anchor commit": {phase: partPrepared, prepared: &kvdpb.Prepared{Anchor: shards[1].Start}},
	}
	second := &Table{env: Env{Horizon: &ownership.Horizon{}, Resolver: first, Goroutines: new(sync.WaitGroup)}}
	defer second.env.Goroutines.Wait()

	reply, _, err := second.inquireGroup(t.Context(), stagedIn(1))
	require.NoError(t, err)
	require.Equal(t, kvdpb.PartReply_PENDING, reply.Outcome)

	first.table.decide(id, revision)
	require.False(t, first.table.mu.byID[id].sent)
	reply, _, err = second.inquireGroup(t.Context(), stagedIn(1))
	require.NoError(t, err)
	require.Equal(t, kvdpb.PartReply_COMMITTED, reply.Outcome)
	require.EqualValues(t, revision, reply.Revision)
}
