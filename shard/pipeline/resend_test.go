package pipeline

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard/command"
)

// recording is a fake [Tenure] like [silent] that also records its proposals.
type recording struct {
	silent
	proposed chan []byte
}

func (r *recording) Resent() {}

func (r *recording) Propose(cmd []byte) (Proposal, error) {
	r.proposed <- cmd
	return r, nil
}

// If raft drops a batch, the following batches are rejected as out of sequence, and so is every new
// batch until all of them are proposed again. If they were proposed again one by one, a busy shard
// would never catch up.
func TestDroppedBatchIsResentTogetherWithLaterBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const depth = 3
		tenure := &recording{silent: silent{lost: make(chan multiraft.Signal)}, proposed: make(chan []byte, 4*depth)}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		p := New(Env{Ctx: ctx, Now: time.Now, Log: zap.NewNop(), Tenure: tenure, GroupCommitter: &GroupCommitter{},
			Sequencer: nearSequencer{}, Limits: Limits{BatchWrites: 1, Depth: depth}})
		go p.Run()
		proposed := func() (seqs []uint64) {
			<-time.After(resendMax)
			for len(tenure.proposed) > 0 {
				var b command.Batch
				require.NoError(t, b.Decode(<-tenure.proposed))
				seqs = append(seqs, b.Seq)
			}
			return seqs
		}
		for i := range int64(depth) {
			txn := command.Txn{Revision: 2 + i, Effects: []mvcc.Effect{{Key: keyspace.User([]byte("k")), Tombstone: true}}}
			require.True(t, p.Enqueue(&Write{Ctx: ctx, Foreign: []command.Txn{txn}}))
		}
		require.Equal(t, []uint64{0, 1, 2}, proposed())

		var dropped multiraft.Signal
		tenure.lost <- dropped
		require.Equal(t, []uint64{0, 1, 2}, proposed())
	})
}
