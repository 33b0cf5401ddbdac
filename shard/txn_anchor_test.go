package shard

import (
	"fmt"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/shardstate"
	"github.com/kvd-io/kvd/version"
)

// init registers the script commands that log the steps of an anchor commit, as an owner at level 8
// did. They must come before the shard's first leader, which then owns epoch 2.
func init() {
	storyCommands["old-prepare"] = func(s *story) string {
		r := s.record()
		s.g.logOldPrepare(&kvdpb.Prepared{Txn: s.bytes("txn"), Anchor: r.Anchor, Participants: r.Participants, Effects: s.effects()})
		return ""
	}
	storyCommands["old-commit"] = func(s *story) string {
		r := s.record()
		r.Txn = s.bytes("txn")
		txn := command.Txn{Record: s.g.encode(r)}
		txn.Effects, txn.Subs = shardstate.EffectsOf(s.effects())
		s.d.ScanArgs(s.t, "rev", &txn.Revision)
		s.seq.set(func() { s.seq.mu.last = max(s.seq.mu.last, txn.Revision) })
		batch := command.Batch{Epoch: 1, Seq: s.g.nextOldSeq(), Txns: []command.Txn{txn}}
		s.g.logRaw(batch.Encode())
		return ""
	}
	storyCommands["old-abort"] = func(s *story) string {
		r := s.record()
		r.Txn = s.bytes("txn")
		s.g.logOldSteps(&kvdpb.ShardTransactions{Aborts: []*kvdpb.TxnRecord{r}})
		return ""
	}
}

// effects returns puts of the keys that the command names.
func (s *story) effects() (effects []*kvdpb.KeyEffect) {
	sub := int64(0)
	s.scan("sub", &sub)
	for i, k := range s.keys("key") {
		effects = append(effects, &kvdpb.KeyEffect{Key: keyspace.User(k), Value: s.optional("value"), Version: 1, Sub: sub + int64(i)})
	}
	return effects
}

func (g *fakeGroup) encode(m proto.Message) []byte {
	b, err := proto.Marshal(m)
	require.NoError(g.t, err)
	return b
}

// logRaw appends a committed entry that no node has proposed.
func (g *fakeGroup) logRaw(cmd []byte) {
	g.do(func() {
		g.mu.entries = append(g.mu.entries, fakeEntry{cmd: cmd})
		g.mu.committed = len(g.mu.entries)
	})
}

// beginOldLog logs the three entries with which an earlier process of member 1 began epoch 1.
func (g *fakeGroup) beginOldLog(level version.Level) {
	for _, c := range []*kvdpb.ShardCommand{
		{Command: &kvdpb.ShardCommand_Init{Init: &kvdpb.ShardInit{Descriptor_: g.nodes[0].cfg.Descriptor}}},
		{Command: &kvdpb.ShardCommand_Claim{Claim: &kvdpb.Claim{Member: 1, Replica: 1, Incarnation: 1, Level: uint32(level)}}},
		servingOf(1),
	} {
		g.logRaw(g.encode(c))
	}
}

// nextOldSeq returns the next sequence number of epoch 1. It begins an empty log at level 8.
func (g *fakeGroup) nextOldSeq() uint64 {
	var entries int
	g.do(func() { entries = len(g.mu.entries) })
	if entries == 0 {
		g.beginOldLog(version.Level8)
		return 0
	}
	return uint64(entries - 3)
}

func (g *fakeGroup) logOldSteps(c *kvdpb.ShardTransactions) {
	c.Epoch, c.Seq = 1, g.nextOldSeq()
	g.logRaw(g.encode(&kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Transactions{Transactions: c}}))
}

// logOldPrepare logs a Prepare that has latched the keys of its effects.
func (g *fakeGroup) logOldPrepare(p *kvdpb.Prepared) {
	for _, e := range p.Effects {
		p.Spans = append(p.Spans, &kvdpb.KeySpan{Start: e.Key, End: keyspace.Key(e.Key).End, Write: true})
	}
	g.logOldSteps(&kvdpb.ShardTransactions{Prepares: []*kvdpb.Prepared{p}})
}

func decideReq(txn string, revision int64) *Request {
	return &Request{Part: &kvdpb.PartRequest{Txn: []byte(txn), Step: &kvdpb.PartRequest_Decide{Decide: &kvdpb.PartDecide{Revision: revision}}}}
}

// Concurrent decisions enter the log in revision order, whichever goroutine runs first.
func TestStoredAnchorCommitsAreLoggedInRevisionOrder(t *testing.T) {
	const count, first = 100, 10
	g := newFakeGroup(t)
	n := g.addNode(newFakeSequencer(), nil)
	for i := range count {
		g.logOldPrepare(&kvdpb.Prepared{
			Txn: fmt.Append(nil, "t", i), Anchor: keyspace.User([]byte("zz")),
			Effects: []*kvdpb.KeyEffect{{Key: keyspace.User(fmt.Append(nil, "k", i)), Version: 1}},
		})
	}
	g.lead(n)
	until(t, "an owner", n.replica.Serving)
	answers := make([]<-chan answer, count)
	var wg sync.WaitGroup
	for i := range count {
		wg.Go(func() { answers[i] = call(n.replica, decideReq(fmt.Sprint("t", i), int64(first+i))) })
	}
	wg.Wait()
	for _, a := range answers {
		await(t, a)
	}
	_, revision := n.replica.Applied()
	require.EqualValues(t, first+count-1, revision)
	require.Zero(t, n.replica.Stats().RevisionAlarms)
}
