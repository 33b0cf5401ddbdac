package shard

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/protoutil"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/shardstate"
)

func initCommand() *kvdpb.ShardCommand {
	return &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Init{Init: &kvdpb.ShardInit{Descriptor_: wholeShard()}}}
}

func claimCommand(previous, member uint64) *kvdpb.ShardCommand {
	return &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Claim{
		Claim: &kvdpb.Claim{PreviousEpoch: previous, Member: member, Replica: member, Incarnation: member}}}
}

func servingCommand(epoch uint64) *kvdpb.ShardCommand {
	return &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Serving{Serving: &kvdpb.Serving{Epoch: epoch}}}
}

func splitCommand(epoch, child uint64, key string, end []byte, generation uint64) *kvdpb.ShardCommand {
	return &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Split{Split: &kvdpb.ShardSplit{Epoch: epoch, Generation: generation,
		Child: &kvdpb.Descriptor{Shard: child, Start: keyspace.User([]byte(key)), End: end}}}}
}

// step applies a command if it is accepted.
func step(s *shardstate.State, c *kvdpb.ShardCommand) shardstate.Rejection {
	r := s.Check(c)
	if r == shardstate.Accepted {
		s.Apply(c)
	}
	return r
}

func serving(t testing.TB) *shardstate.State {
	s := &shardstate.State{}
	require.Equal(t, shardstate.Accepted, step(s, initCommand()))
	require.Equal(t, shardstate.Accepted, step(s, claimCommand(0, 1)))
	require.Equal(t, shardstate.Accepted, step(s, servingCommand(1)))
	return s
}

func TestCommandsAreRejectedBeforeShardIsInitialized(t *testing.T) {
	for _, c := range []*kvdpb.ShardCommand{
		claimCommand(0, 1), servingCommand(0), splitCommand(0, 8, "m", keyspace.Max(), 2),
		{Command: &kvdpb.ShardCommand_Release{Release: &kvdpb.Release{}}},
		{Command: &kvdpb.ShardCommand_SplitDone{SplitDone: &kvdpb.ShardSplitDone{}}},
		{Command: &kvdpb.ShardCommand_Compact{Compact: &kvdpb.ShardCompact{Revision: 5}}},
	} {
		require.Equal(t, shardstate.NotInitialized, (&shardstate.State{}).Check(c), "%v", c)
	}
	require.Equal(t, shardstate.NotInitialized, (&shardstate.State{}).CheckWrites(&command.Batch{}))
	require.Equal(t, shardstate.AlreadyInitialized, step(serving(t), initCommand()))
}

func TestSplitWithWrongEpochRangeOrGenerationIsRejected(t *testing.T) {
	s := serving(t)
	inside := keyspace.User([]byte("z"))
	for _, tc := range []struct {
		name string
		c    *kvdpb.ShardCommand
		want shardstate.Rejection
	}{
		{"another epoch", splitCommand(2, 8, "m", keyspace.Max(), 2), shardstate.WrongEpoch},
		{"no child", &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Split{Split: &kvdpb.ShardSplit{Epoch: 1, Generation: 2}}}, shardstate.BadSplit},
		{"itself", splitCommand(1, fakeShard, "m", keyspace.Max(), 2), shardstate.BadSplit},
		{"not to the end", splitCommand(1, 8, "m", inside, 2), shardstate.BadSplit},
		{"same generation", splitCommand(1, 8, "m", keyspace.Max(), 1), shardstate.BadSplit},
		{"from the start", &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Split{Split: &kvdpb.ShardSplit{Epoch: 1, Generation: 2,
			Child: &kvdpb.Descriptor{Shard: 8, Start: keyspace.Min(), End: keyspace.Max()}}}}, shardstate.BadSplit},
		{"behind the end", &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Split{Split: &kvdpb.ShardSplit{Epoch: 1, Generation: 2,
			Child: &kvdpb.Descriptor{Shard: 8, Start: keyspace.Max(), End: keyspace.Max()}}}}, shardstate.BadSplit},
	} {
		require.Equal(t, tc.want, s.Check(tc.c), tc.name)
	}
	require.Equal(t, shardstate.Accepted, step(s, splitCommand(1, 8, "m", keyspace.Max(), 2)))
	require.Equal(t, shardstate.SplitPending, step(s, splitCommand(1, 9, "c", keyspace.User([]byte("m")), 3)))
	require.Equal(t, shardstate.NoSuchSplit, step(s, &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_SplitDone{
		SplitDone: &kvdpb.ShardSplitDone{Epoch: 1, Child: 9}}}))
	require.Equal(t, shardstate.Accepted, step(s, &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_SplitDone{
		SplitDone: &kvdpb.ShardSplitDone{Epoch: 1, Child: 8}}}))
	require.Nil(t, s.Pending)
}

// After a split, every replica rejects a write to the keys that were split off, even if the owner
// proposed it.
func TestWriteOutsideShardRangeIsRejectedAfterSplit(t *testing.T) {
	s := serving(t)
	write := func(seq uint64, rev int64, key string) *command.Batch {
		return &command.Batch{Epoch: 1, Seq: seq, Txns: []command.Txn{
			{Revision: rev, Effects: []mvcc.Effect{{Key: keyspace.User([]byte(key)), Version: 1}}}}}
	}
	require.Equal(t, shardstate.Accepted, s.CheckWrites(write(0, 2, "z")))
	s.ApplyWrites(write(0, 2, "z"))
	require.Equal(t, shardstate.Accepted, step(s, splitCommand(1, 8, "m", keyspace.Max(), 2)))
	require.Equal(t, int64(2), s.PendingRevision)
	require.Equal(t, shardstate.OutsideSpan, s.CheckWrites(write(1, 3, "m")))
	require.Equal(t, shardstate.OutsideSpan, s.CheckWrites(write(1, 3, "z")))
	require.Equal(t, shardstate.Accepted, s.CheckWrites(write(1, 3, "l")))
	require.Equal(t, shardstate.RevisionNotIncreasing, s.CheckWrites(write(1, 2, "l")))
	require.Equal(t, shardstate.OutOfSequence, s.CheckWrites(write(2, 3, "l")))
	require.Equal(t, shardstate.WrongEpoch, s.CheckWrites(&command.Batch{Epoch: 2}))
}

// The child's initial state depends only on the Split entry, not on the parent's ownership or later
// entries.
func TestChildShardInitialStateDependsOnlyOnSplitEntry(t *testing.T) {
	s := serving(t)
	s.LastRevision = 41
	require.Equal(t, shardstate.Accepted, step(s, splitCommand(1, 8, "m", keyspace.Max(), 2)))
	first, err := s.Seed()
	require.NoError(t, err)
	s.LastRevision = 90
	require.Equal(t, shardstate.Accepted, step(s, claimCommand(1, 2)))
	later, err := s.Seed()
	require.NoError(t, err)
	require.Equal(t, first, later)

	var child shardstate.State
	require.NoError(t, child.Load(first[string(shardstate.StateRecord)], first[string(shardstate.ProgressRecord)]))
	require.Equal(t, int64(41), child.LastRevision)
	require.Equal(t, uint64(2), child.Desc.Generation)
	require.False(t, child.Initialized)
	require.Zero(t, child.Ownership)
	require.Equal(t, shardstate.Accepted, step(&child, &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Init{
		Init: &kvdpb.ShardInit{Descriptor_: child.Desc}}}))
	require.Equal(t, shardstate.Accepted, step(&child, claimCommand(0, 3)))
	require.False(t, child.Ownership.MustWait, "only a serving owner may split, and it stopped serving the span before")
}

func FuzzShardCommand(f *testing.F) {
	for _, c := range []*kvdpb.ShardCommand{
		initCommand(), claimCommand(1, 2), servingCommand(1), splitCommand(1, 8, "m", keyspace.Max(), 2),
		{Command: &kvdpb.ShardCommand_SplitDone{SplitDone: &kvdpb.ShardSplitDone{Epoch: 1, Child: 8}}},
		{Command: &kvdpb.ShardCommand_Compact{Compact: &kvdpb.ShardCompact{Revision: -1}}},
	} {
		b, err := proto.Marshal(c)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		var c kvdpb.ShardCommand
		if proto.Unmarshal(b, &c) != nil {
			return
		}
		s := serving(t)
		step(s, splitCommand(1, 8, "m", keyspace.Max(), 2))
		epoch, last := s.Ownership.Epoch, s.LastRevision
		step(s, &c)
		if s.Ownership.Epoch < epoch || s.LastRevision < last || s.Desc == nil {
			t.Fatalf("state went back: %+v", s)
		}
		record, err := s.Record()
		require.NoError(t, err)
		var again shardstate.State
		err = again.Load(record, s.AppendProgress(nil))
		if newer := (*protoutil.UnknownFieldError)(nil); errors.As(err, &newer) {
			return // the command was of a newer kvd, whose state this one leaves alone
		}
		require.NoError(t, err)
		if !proto.Equal(again.Desc, s.Desc) || again.Ownership != s.Ownership || again.LastRevision != s.LastRevision {
			t.Fatalf("%+v reads back as %+v", s, again)
		}
	})
}

func FuzzStateRecords(f *testing.F) {
	s := serving(f)
	record, err := s.Record()
	if err != nil {
		f.Fatal(err)
	}
	f.Add(record, s.AppendProgress(nil))
	f.Add([]byte(nil), []byte{shardstate.ProgressFormat})
	f.Fuzz(func(t *testing.T, record, progress []byte) {
		var s shardstate.State
		if s.Load(record, progress) != nil {
			return
		}
		s.Check(claimCommand(1, 1))
		s.Check(splitCommand(1, 8, "m", keyspace.Max(), 2))
	})
}
