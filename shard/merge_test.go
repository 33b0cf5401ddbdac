package shard

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/shardstate"
)

func beginCommand(attempt, generation uint64, right *kvdpb.Descriptor) *kvdpb.ShardCommand {
	return &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_AbsorbBegin{AbsorbBegin: &kvdpb.ShardAbsorbBegin{
		Attempt: attempt, Right: right.Shard, Start: right.Start, End: right.End, Generation: generation}}}
}

func chunkCommand(attempt, number, index uint64, seal *kvdpb.AbsorbSeal, versions ...*kvdpb.AbsorbedVersion) *kvdpb.ShardCommand {
	return &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_AbsorbChunk{AbsorbChunk: &kvdpb.ShardAbsorbChunk{
		Epoch: 1, Attempt: attempt, Pass: number, Index: index, Seal: seal, Versions: versions}}}
}

// changed modifies the chunk in a command with f, and returns the command.
func changed(c *kvdpb.ShardCommand, f func(*kvdpb.ShardAbsorbChunk)) *kvdpb.ShardCommand {
	f(c.GetAbsorbChunk())
	return c
}

func absorbCommand(epoch, seq, attempt uint64) *kvdpb.ShardCommand {
	return &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Absorb{Absorb: &kvdpb.ShardAbsorb{Epoch: epoch, Seq: seq, Attempt: attempt}}}
}

func discardCommand(attempt uint64) *kvdpb.ShardCommand {
	return &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_AbsorbDiscard{AbsorbDiscard: &kvdpb.ShardAbsorbDiscard{Attempt: attempt}}}
}

func freezeCommand(epoch, attempt uint64, d *kvdpb.Descriptor) *kvdpb.ShardCommand {
	return &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Freeze{Freeze: &kvdpb.ShardFreeze{
		Epoch: epoch, Attempt: attempt, Left: fakeShard, Start: d.Start, End: d.End}}}
}

func unfreezeCommand(attempt uint64) *kvdpb.ShardCommand {
	return &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Unfreeze{Unfreeze: &kvdpb.ShardUnfreeze{Attempt: attempt}}}
}

func surrenderCommand(epoch, attempt uint64) *kvdpb.ShardCommand {
	return &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Surrender{Surrender: &kvdpb.ShardSurrender{Epoch: epoch, Attempt: attempt}}}
}

// owned returns the state of a shard that has a serving owner in its first epoch.
func owned(t require.TestingT, d *kvdpb.Descriptor) *shardstate.State {
	s := &shardstate.State{Txns: shardstate.TxnTable{Prepared: map[string]*kvdpb.Prepared{}, Records: map[string]*kvdpb.TxnRecord{}}}
	require.Equal(t, shardstate.Accepted, step(s, &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Init{Init: &kvdpb.ShardInit{Descriptor_: d}}}))
	require.Equal(t, shardstate.Accepted, step(s, claimCommand(0, 1)))
	require.Equal(t, shardstate.Accepted, step(s, servingCommand(1)))
	return s
}

func TestShardFrozenForMergeRejectsDataChanges(t *testing.T) {
	d := rightShard()
	s := owned(t, d)
	require.Equal(t, shardstate.WrongEpoch, step(s, freezeCommand(2, 1, d)))
	require.Equal(t, shardstate.BadMerge, step(s, freezeCommand(1, 1, leftShard())))
	s.Txns.Records["t"] = &kvdpb.TxnRecord{}
	require.Equal(t, shardstate.Undecided, step(s, freezeCommand(1, 1, d)))
	delete(s.Txns.Records, "t")
	s.Txns.Prepared["t"] = &kvdpb.Prepared{}
	require.Equal(t, shardstate.Undecided, step(s, freezeCommand(1, 1, d)))
	delete(s.Txns.Prepared, "t")
	require.Equal(t, shardstate.Accepted, step(s, freezeCommand(1, 1, d)))
	require.Equal(t, shardstate.MergePending, step(s, freezeCommand(1, 2, d)))
	require.Equal(t, shardstate.Frozen, s.CheckWrites(&command.Batch{Epoch: 1, Txns: []command.Txn{
		{Revision: 9, Effects: []mvcc.Effect{{Key: keyspace.User([]byte("z")), Version: 1}}}}}))
	for _, c := range []*kvdpb.ShardCommand{
		splitCommand(1, 9, "t", keyspace.Max(), 2),
		{Command: &kvdpb.ShardCommand_Compact{Compact: &kvdpb.ShardCompact{Revision: 5}}},
		{Command: &kvdpb.ShardCommand_Transactions{Transactions: &kvdpb.ShardTransactions{Epoch: 1}}},
		{Command: &kvdpb.ShardCommand_Leases{Leases: &kvdpb.ShardLeases{Epoch: 1}}},
	} {
		require.Equal(t, shardstate.Frozen, step(s, c), "%v", c)
	}
	require.Equal(t, shardstate.MergePending, step(s, beginCommand(2, 3, &kvdpb.Descriptor{Shard: 9, Start: d.End, End: append(d.End, 1)})))
	// A frozen shard can still change its owner.
	require.Equal(t, shardstate.Accepted, step(s, claimCommand(1, 2)))
	require.Equal(t, shardstate.NotServing, step(s, surrenderCommand(2, 1)))
	require.Equal(t, shardstate.Accepted, step(s, servingCommand(2)))
	require.Equal(t, shardstate.NoSuchMerge, step(s, surrenderCommand(2, 2)))
	require.Equal(t, shardstate.Accepted, step(s, surrenderCommand(2, 1)))
	require.Equal(t, shardstate.Surrendered, step(s, surrenderCommand(2, 1)))
	require.Equal(t, shardstate.Surrendered, step(s, unfreezeCommand(1)))
	require.Equal(t, shardstate.Surrendered, step(s, unfreezeCommand(7)))
	require.NotEqual(t, s.Frozen.Epoch, s.Frozen.SurrenderedIn)
}

func TestMergeCommandsAreValidatedAndAppliedInOrder(t *testing.T) {
	right := rightShard()
	s := owned(t, leftShard())
	for name, bad := range map[string]*kvdpb.Descriptor{
		"itself":       {Shard: fakeShard, Start: right.Start, End: right.End},
		"no neighbour": {Shard: 8, Start: keyspace.User([]byte("n")), End: right.End},
		"empty":        {Shard: 8, Start: right.Start, End: right.Start},
		"beyond":       {Shard: 8, Start: right.Start, End: []byte{9}},
		"nobody":       {Start: right.Start, End: right.End},
	} {
		require.Equal(t, shardstate.BadMerge, step(s, beginCommand(1, 2, bad)), name)
	}
	require.Equal(t, shardstate.BadMerge, step(s, beginCommand(1, 1, right)), "generations rise")
	require.Equal(t, shardstate.NoSuchMerge, step(s, chunkCommand(1, 1, 0, nil)))
	require.Equal(t, shardstate.Accepted, step(s, beginCommand(1, 2, right)))
	require.Equal(t, shardstate.MergePending, step(s, beginCommand(1, 2, right)))
	require.Equal(t, shardstate.MergePending, step(s, splitCommand(1, 9, "c", right.Start, 2)))
	require.Equal(t, shardstate.NoSuchMerge, step(s, absorbCommand(1, 0, 1)), "not sealed")

	v := func(key string, rev int64) *kvdpb.AbsorbedVersion {
		return &kvdpb.AbsorbedVersion{Key: keyspace.User([]byte(key)), Revision: rev, Create: rev, Version: 1}
	}
	require.Equal(t, shardstate.OutOfSequence, step(s, chunkCommand(1, 0, 0, nil)))
	require.Equal(t, shardstate.OutOfSequence, step(s, chunkCommand(1, 1, 1, nil)))
	require.Equal(t, shardstate.WrongEpoch, step(s, changed(chunkCommand(1, 1, 0, nil), func(c *kvdpb.ShardAbsorbChunk) { c.Epoch = 2 })))
	goesOn := func(from int64) func(*kvdpb.ShardAbsorbChunk) {
		return func(c *kvdpb.ShardAbsorbChunk) { c.GoesOn = &kvdpb.AbsorbMark{Revision: from} }
	}
	require.Equal(t, shardstate.OutOfSequence, step(s, changed(chunkCommand(1, 1, 0, nil), goesOn(0))), "there is nothing to go on from")
	require.Equal(t, shardstate.BadMerge, step(s, chunkCommand(1, 1, 0, nil, v("a", 3))))
	require.Equal(t, shardstate.BadMerge, step(s, chunkCommand(1, 1, 0, nil, &kvdpb.AbsorbedVersion{Key: right.Start, Revision: 3})))
	require.Equal(t, shardstate.Accepted, step(s, chunkCommand(1, 1, 0, nil, v("n", 30))))
	require.Equal(t, shardstate.OutOfSequence, step(s, chunkCommand(1, 1, 0, nil, v("n", 30))), "once only")
	require.Equal(t, shardstate.Accepted, step(s, chunkCommand(1, 1, 1, nil, v("o", 4))))
	require.Equal(t, shardstate.BadMerge, step(s, chunkCommand(1, 1, 2, &kvdpb.AbsorbSeal{Revision: 29})), "a seal covers every chunk")
	marked := func(revision int64, ready bool) func(*kvdpb.ShardAbsorbChunk) {
		return func(c *kvdpb.ShardAbsorbChunk) { c.Mark = &kvdpb.AbsorbMark{Revision: revision, Ready: ready} }
	}
	require.Equal(t, shardstate.Accepted, step(s, changed(chunkCommand(1, 1, 2, nil), marked(30, false))))
	require.Equal(t, shardstate.OutOfSequence, step(s, changed(chunkCommand(1, 3, 0, nil, v("n", 31)), goesOn(29))), "another mark stands")
	require.Equal(t, shardstate.BadMerge, step(s, changed(chunkCommand(1, 3, 0, nil, v("n", 30)), goesOn(30))), "the mark says that it is there")
	require.Equal(t, shardstate.Accepted, step(s, changed(chunkCommand(1, 3, 0, nil, v("n", 31)), goesOn(30))), "a pass goes on")
	require.Equal(t, shardstate.OutOfSequence, step(s, chunkCommand(1, 1, 3, nil)), "and ends the one before")
	require.Equal(t, shardstate.OutOfSequence, step(s, changed(chunkCommand(1, 2, 0, nil), goesOn(30))), "those that were begun before it too")
	require.Equal(t, shardstate.BadMerge, step(s, chunkCommand(1, 3, 1, nil, v("n", 30))), "what follows a mark is newer")
	require.Equal(t, shardstate.BadMerge, step(s, changed(chunkCommand(1, 3, 1, nil), marked(29, false))), "marks rise")
	require.Equal(t, shardstate.Accepted, step(s, changed(chunkCommand(1, 4, 0, nil, v("n", 31)), goesOn(30))), "what was sent in vain is sent again")
	require.Equal(t, shardstate.Accepted, step(s, changed(chunkCommand(1, 4, 1, nil), marked(31, true))))
	require.Equal(t, int64(31), s.Absorbing.Mark.Revision)
	require.True(t, s.Absorbing.Mark.Ready)
	require.Equal(t, int64(4*shardstate.VersionBytes(v("n", 1))), s.Absorbing.Bytes)
	again := changed(chunkCommand(1, 5, 0, nil, v("n", 3)), func(c *kvdpb.ShardAbsorbChunk) { c.Begin = 4 })
	require.Equal(t, shardstate.Accepted, step(s, again), "another copy begins again")
	require.Nil(t, s.Absorbing.Mark)
	require.Equal(t, int64(shardstate.VersionBytes(v("n", 1))), s.Absorbing.Bytes)
	require.Equal(t, int64(0), s.Absorbing.From, "the store still holds what began there")
	require.Equal(t, shardstate.BadMerge, step(s, chunkCommand(1, 5, 1, &kvdpb.AbsorbSeal{Revision: 30})), "no shard forgets a revision")
	require.Equal(t, shardstate.Accepted, step(s, chunkCommand(1, 5, 1, &kvdpb.AbsorbSeal{Revision: 31, CompactRevision: 5})))
	require.Equal(t, shardstate.MergePending, step(s, chunkCommand(1, 6, 0, nil)), "what is sealed stays")
	require.Equal(t, shardstate.MergePending, step(s, chunkCommand(1, 5, 2, nil)))

	s.Txns.Prepared["t"] = &kvdpb.Prepared{}
	require.Equal(t, shardstate.Undecided, step(s, absorbCommand(1, 0, 1)))
	delete(s.Txns.Prepared, "t")
	require.Equal(t, shardstate.OutOfSequence, step(s, absorbCommand(1, 1, 1)))
	require.Equal(t, shardstate.WrongEpoch, step(s, absorbCommand(2, 0, 1)))
	s.LastRevision = 3
	require.Equal(t, shardstate.Accepted, step(s, absorbCommand(1, 0, 1)))
	require.Equal(t, int64(31), s.LastRevision)
	require.Equal(t, uint64(2), s.Desc.Generation)
	require.Equal(t, keyspace.All(), s.Span)
	require.Equal(t, shardstate.OutOfSequence, step(s, absorbCommand(1, 0, 1)))
	require.Equal(t, shardstate.MergeOver, step(s, discardCommand(1)))
	require.Equal(t, shardstate.MergeOver, step(s, beginCommand(1, 3, right)))

	// The state survives encoding and decoding.
	record, err := s.Record()
	require.NoError(t, err)
	var back shardstate.State
	require.NoError(t, back.Load(record, s.AppendProgress(nil)))
	require.Equal(t, s.MergeFloor, back.MergeFloor)
	require.True(t, proto.Equal(s.Desc, back.Desc))
}

// mergeGame is a randomized model of a merge. Owners change at any time and see the other shard
// through lagging replicas. Their commands may be delayed, duplicated or lost. A shard's data is
// modeled as the set of writes that it has accepted.
type mergeGame struct {
	t           *rapid.T
	left, right *shardstate.State
	// seenLeft and seenRight are the possibly stale states that each owner sees of the other shard.
	seenLeft, seenRight shardstate.State
	sentLeft, sentRight []*kvdpb.ShardCommand
	// wrote holds the revisions that the right shard has accepted. copied holds those in the left
	// shard's copy, and absorbed those that the left shard has absorbed.
	wrote, copied, absorbed map[int64]bool
	// pass is the number of the last copy pass that was begun.
	pass   uint64
	passes []*gamePass
	// stopped are the epochs of the right shard whose owner has stopped serving.
	stopped map[uint64]bool
	// The merge's state in the placement group.
	attempt     uint64
	phase       kvdpb.Merge_Phase
	merging     bool
	surrendered bool
	unfrozen    map[uint64]bool
}

func (g *mergeGame) deliver(left bool, c *kvdpb.ShardCommand) {
	s, other := g.left, g.right
	if !left {
		s, other = g.right, g.left
	}
	r := s.Check(c)
	if r != shardstate.Accepted {
		return
	}
	before := *s
	s.Apply(c)
	switch k := c.GetCommand().(type) {
	case *kvdpb.ShardCommand_Unfreeze:
		require.False(g.t, g.surrendered, "unfrozen after it surrendered")
		g.unfrozen[k.Unfreeze.Attempt] = true
	case *kvdpb.ShardCommand_Surrender:
		require.False(g.t, g.unfrozen[k.Surrender.Attempt], "surrendered after it was unfrozen")
		require.NotNil(g.t, other.Absorbing, "surrendered without a copy")
		require.NotNil(g.t, other.Absorbing.Seal)
		require.Equal(g.t, k.Surrender.Attempt, other.Absorbing.Begin.Attempt)
		require.Equal(g.t, g.wrote, g.copied, "surrendered with a copy that lacks something")
		g.surrendered = true
	case *kvdpb.ShardCommand_AbsorbDiscard:
		require.False(g.t, g.surrendered, "the only copy was discarded")
	case *kvdpb.ShardCommand_AbsorbChunk:
		if k.AbsorbChunk.Index == 0 && k.AbsorbChunk.GoesOn == nil {
			g.copied = map[int64]bool{}
		}
		for _, v := range k.AbsorbChunk.Versions {
			g.copied[v.Revision] = true
		}
		if m := k.AbsorbChunk.Mark; m != nil {
			for w := range g.wrote {
				require.True(g.t, w > m.Revision || g.copied[w], "marked without revision %d", w)
			}
		}
	case *kvdpb.ShardCommand_Absorb:
		require.True(g.t, g.surrendered, "absorbed what is another's")
		require.Equal(g.t, g.wrote, g.copied)
		require.Equal(g.t, before.Absorbing.Begin.Attempt, other.Frozen.Attempt)
		g.absorbed = g.copied
	}
}

// send proposes a command to the left or right shard. At random, the command is delivered now or
// not. In either case it may be delivered again later.
func (g *mergeGame) send(left bool, c *kvdpb.ShardCommand) {
	if left {
		g.sentLeft = append(g.sentLeft, c)
	} else {
		g.sentRight = append(g.sentRight, c)
	}
	if rapid.IntRange(0, 3).Draw(g.t, "lost") > 0 {
		g.deliver(left, c)
	}
}

// gamePass is one pass of a merge's copy. Its chunks reflect the right shard's state when the pass
// began. It keeps sending them even after its owner was deposed.
type gamePass struct {
	chunks []*kvdpb.ShardCommand
	sent   uint64
}

// copySome sends the next chunk of a running pass, or the first chunk of a new pass.
func (g *mergeGame) copySome(attempt uint64) {
	a := g.left.Absorbing
	if len(g.passes) > 0 && rapid.IntRange(0, 3).Draw(g.t, "go on") > 0 {
		p := g.passes[rapid.IntRange(max(0, len(g.passes)-2), len(g.passes)-1).Draw(g.t, "pass")]
		first := p.chunks[0].GetAbsorbChunk()
		if first.Attempt == attempt && first.Pass == a.Pass && p.sent == a.Next && p.sent < uint64(len(p.chunks)) {
			p.sent++
			g.send(true, p.chunks[p.sent-1])
		}
		return
	}
	seen := g.seenRight
	g.pass++
	mark := a.Mark
	if seen.LastRevision < mark.GetRevision() || rapid.IntRange(0, 3).Draw(g.t, "from nothing") == 0 {
		mark = nil
	}
	p := &gamePass{sent: 1}
	chunk := func() *kvdpb.ShardAbsorbChunk {
		c := chunkCommand(attempt, g.pass, uint64(len(p.chunks)), nil)
		c.GetAbsorbChunk().Epoch = g.left.Ownership.Epoch
		p.chunks = append(p.chunks, c)
		return c.GetAbsorbChunk()
	}
	c := chunk()
	c.GoesOn = mark
	for r := mark.GetRevision() + 1; r <= seen.LastRevision; r++ {
		if rapid.Bool().Draw(g.t, "cut") {
			c = chunk()
		}
		c.Versions = append(c.Versions, &kvdpb.AbsorbedVersion{Key: keyspace.User([]byte("n")), Revision: r, Create: 1, Version: r})
	}
	if seen.Frozen.GetAttempt() == attempt {
		c.Seal = &kvdpb.AbsorbSeal{Revision: seen.LastRevision}
	} else {
		c.Mark = &kvdpb.AbsorbMark{Revision: seen.LastRevision, Ready: rapid.Bool().Draw(g.t, "ready")}
	}
	g.passes = append(g.passes, p)
	g.send(true, p.chunks[0])
}

func TestMergeLosesNoWritesUnderRandomInterleavings(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		g := &mergeGame{t: t, left: owned(t, leftShard()), right: owned(t, rightShard()),
			wrote: map[int64]bool{}, stopped: map[uint64]bool{}, unfrozen: map[uint64]bool{}}
		look := func() { g.seenLeft, g.seenRight = *g.left, *g.right }
		look()
		right := rightShard()
		serving := func(s *shardstate.State) bool { return s.Ownership.Serving && !s.Ownership.Released }
		t.Repeat(map[string]func(*rapid.T){
			"look": func(t *rapid.T) { g.t = t; look() },
			"write": func(t *rapid.T) {
				g.t = t
				epoch := g.right.Ownership.Epoch
				if g.right.Frozen != nil || g.stopped[epoch] || !serving(g.right) {
					return
				}
				b := &command.Batch{Epoch: epoch, Seq: g.right.Ownership.NextSeq, Txns: []command.Txn{{Revision: g.right.LastRevision + 1}}}
				require.Equal(t, shardstate.Accepted, g.right.CheckWrites(b))
				require.Nil(t, g.absorbed, "written in a shard whose keys are another's")
				g.right.ApplyWrites(b)
				g.wrote[g.right.LastRevision] = true
			},
			"claim": func(t *rapid.T) {
				g.t = t
				s := rapid.SampledFrom([]*shardstate.State{g.left, g.right}).Draw(t, "shard")
				require.Equal(t, shardstate.Accepted, step(s, claimCommand(s.Ownership.Epoch, uint64(rapid.IntRange(1, 2).Draw(t, "member")))))
				if rapid.Bool().Draw(t, "serves") {
					require.Equal(t, shardstate.Accepted, step(s, servingCommand(s.Ownership.Epoch)))
				}
			},
			"serve": func(t *rapid.T) {
				g.t = t
				for _, s := range []*shardstate.State{g.left, g.right} {
					require.Equal(t, shardstate.Accepted, step(s, servingCommand(s.Ownership.Epoch)))
				}
			},
			"begin": func(t *rapid.T) {
				g.t = t
				if !g.merging && !g.surrendered {
					g.attempt++
					g.merging, g.phase = true, kvdpb.Merge_COPYING
				}
			},
			"abort": func(t *rapid.T) {
				g.t = t
				if g.merging && g.phase == kvdpb.Merge_COPYING && rapid.IntRange(0, 3).Draw(t, "abort") == 0 {
					g.phase = kvdpb.Merge_ABORTING
				}
			},
			"late": func(t *rapid.T) {
				g.t = t
				left := rapid.Bool().Draw(t, "left")
				sent := g.sentLeft
				if !left {
					sent = g.sentRight
				}
				if len(sent) > 0 {
					g.deliver(left, sent[rapid.IntRange(0, len(sent)-1).Draw(t, "which")])
				}
			},
			"left": func(t *rapid.T) {
				g.t = t
				s, a := g.left, g.attempt
				absorbing := s.Absorbing.GetBegin().GetAttempt()
				if !serving(s) || !g.merging {
					return
				}
				switch {
				case g.phase == kvdpb.Merge_COPYING && s.Absorbing == nil && s.MergeFloor < a:
					g.send(true, beginCommand(a, 2, right))
				case g.phase == kvdpb.Merge_COPYING && absorbing == a && s.Absorbing.Seal == nil:
					g.copySome(a)
				case g.phase == kvdpb.Merge_ABORTING && g.seenRight.MergeFloor >= a && s.MergeFloor < a:
					g.send(true, discardCommand(a))
				case g.phase == kvdpb.Merge_SURRENDERED && absorbing == a && s.Absorbing.Seal != nil:
					g.send(true, absorbCommand(s.Ownership.Epoch, s.Ownership.NextSeq, a))
				}
			},
			"right": func(t *rapid.T) {
				g.t = t
				s, a := g.right, g.attempt
				if !serving(s) || !g.merging {
					return
				}
				seen := g.seenLeft.Absorbing
				switch {
				case g.phase == kvdpb.Merge_COPYING && s.Frozen == nil && s.MergeFloor < a && seen.GetBegin().GetAttempt() == a && seen.GetMark().GetReady():
					g.stopped[s.Ownership.Epoch] = true
					g.send(false, freezeCommand(s.Ownership.Epoch, a, right))
				case g.phase == kvdpb.Merge_COPYING && s.Frozen.GetAttempt() == a && seen.GetBegin().GetAttempt() == a && seen.Seal != nil:
					g.send(false, surrenderCommand(s.Ownership.Epoch, a))
				case g.phase == kvdpb.Merge_ABORTING && s.MergeFloor < a:
					g.send(false, unfreezeCommand(a))
				}
			},
			"placement": func(t *rapid.T) {
				g.t = t
				a := g.attempt
				switch {
				case !g.merging:
				case g.seenRight.Frozen.GetAttempt() == a && g.seenRight.Frozen.GetSurrenderedIn() != 0:
					g.phase = kvdpb.Merge_SURRENDERED
				case g.phase == kvdpb.Merge_ABORTING && g.seenLeft.MergeFloor >= a && g.seenRight.MergeFloor >= a:
					g.merging = false
				}
			},
		})
	})
}
