package backup

import (
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/crossshard"
	"github.com/kvd-io/kvd/shard/ownership"
)

// remains is a cluster without quorum, as its first member sees it.
type remains struct {
	*survivor
	conns map[uint64]*grpc.ClientConn
	// current is the sequencer's revision, or 0 without a sequencer. owners holds the replicas that
	// own their shards.
	current int64
	owners  map[uint64]*shard.Replica
}

// connect numbers the members from 1 on. One more member is listed, and is down.
func connect(t *testing.T, first *survivor, others ...*survivor) *remains {
	c := &remains{survivor: first, conns: map[uint64]*grpc.ClientConn{}}
	first.view.Members = []*kvdpb.Member{{Id: 1}, {Id: 99}}
	for i, s := range others {
		id := uint64(i) + 2
		saver := newSaver(t, id, s, s, false)
		var err error
		listener, server := bufconn.Listen(1<<16), grpc.NewServer()
		saver.Register(server)
		go func() { _ = server.Serve(listener) }()
		c.conns[id], err = grpc.NewClient("passthrough:member", grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return listener.DialContext(ctx) }))
		require.NoError(t, err)
		t.Cleanup(func() {
			require.NoError(t, c.conns[id].Close())
			server.GracefulStop()
		})
		first.view.Members = append(first.view.Members, &kvdpb.Member{Id: id})
	}
	return c
}

func (c *remains) Conn(member uint64) (grpc.ClientConnInterface, error) {
	if conn := c.conns[member]; conn != nil {
		return conn, nil
	}
	return nil, errors.New("the member is down")
}

func (c *remains) Barrier(context.Context) error { return nil }
func (c *remains) HasQuorum(id uint64) bool      { return c.owners[id] != nil }

func (c *remains) Current(context.Context) (ownership.Grant, error) {
	return ownership.Grant{First: c.current}, nil
}

func (c *remains) Resolve(_ context.Context, rev int64, shards []uint64, answer func(shard.Resolved)) {
	for _, id := range shards {
		applied, _ := c.owners[id].Applied()
		answer(shard.Resolved{Shard: id, Revision: rev, Generation: 1, Applied: applied})
	}
}

func (c *remains) saver() *Saver {
	return newSaver(c.t, 1, c, c, c.current == 0)
}

// mustSave saves a snapshot without waiting for quorum first.
func (c *remains) mustSave() *File {
	saver := c.saver()
	p, err := saver.pinSurvivors(c.t.Context())
	require.NoError(c.t, err)
	f, err := (&Begun{saver: saver, pinned: p, release: func() {}}).Build(c.t.Context())
	require.NoError(c.t, err)
	return f
}

func (s *survivor) Engine() *mvcc.Engine { return s.engine }

func (s *survivor) LogEnd(id, _, applied uint64) (term, index uint64, _ error) {
	return s.term, applied + uint64(len(s.unapplied[id])), nil
}

func (s *survivor) Unapplied(id, _, _ uint64, fn func([]byte) error) error {
	for _, cmd := range s.unapplied[id] {
		if err := fn(cmd); err != nil {
			return err
		}
	}
	return nil
}

// stopApplying makes later entries stay in the logs, as if they were not known to be committed.
func (s *survivor) stopApplying() *survivor {
	s.unapplied = map[uint64][][]byte{}
	return s
}

// only hides the member's other replicas.
func (s *survivor) only(shards ...uint64) *survivor {
	maps.DeleteFunc(s.replicas, func(id uint64, _ *shard.Replica) bool { return !slices.Contains(shards, id) })
	return s
}

func (s *survivor) put(id uint64, revision int64, key string) *survivor {
	s.write(id, command.Txn{Revision: revision, Effects: []mvcc.Effect{creation(key)}})
	return s
}

// gapsOf maps the shards that may lack writes to the revision up to which they are complete.
func gapsOf(f *File) map[uint64]int64 {
	gaps := map[uint64]int64{}
	for _, g := range f.Gaps.Gaps {
		gaps[g.Shard] = g.Revision
	}
	return gaps
}

func TestSnapshotReadsBestSurvivorOfEachShard(t *testing.T) {
	all := newSurvivor(t).put(left, 3, "d").put(right, 4, "x").put(right, 5, "y")
	f := connect(t, newSurvivor(t).only(left), newSurvivor(t).put(left, 3, "d").put(right, 4, "x"),
		newSurvivor(t).put(right, 4, "x").put(right, 5, "y").only(right)).mustSave()
	require.Equal(t, map[uint64]int64{left: 3, right: 5}, gapsOf(f))
	require.Equal(t, all.saved(), listFile(t, f))
}

// The best log ends in the latest term, even if another one is longer or further applied.
func TestSnapshotIncludesUnappliedEntriesOfBestLog(t *testing.T) {
	deposed := newSurvivor(t).put(left, 3, "d").stopApplying().put(left, 4, "e").put(left, 5, "f")
	best := newSurvivor(t).stopApplying().put(left, 3, "d").put(left, 6, "g").only(left)
	best.term = 2
	f := connect(t, deposed, best).mustSave()
	require.Equal(t, map[uint64]int64{left: 6, right: 1}, gapsOf(f))
	require.Equal(t, newSurvivor(t).put(left, 3, "d").put(left, 6, "g").saved(), listFile(t, f))
	_, revision := best.replicas[left].Applied()
	require.EqualValues(t, 2, revision, "the running replica is unchanged")
}

func TestSnapshotIsExactForShardsThatHaveQuorum(t *testing.T) {
	owner := newSurvivor(t).put(right, 4, "x").put(right, 9, "y").only(right)
	c := connect(t, newSurvivor(t), owner)
	c.current, c.owners = 7, owner.replicas
	f := c.mustSave()
	require.EqualValues(t, 7, f.Revision)
	require.Equal(t, map[uint64]int64{left: 2}, gapsOf(f))
	require.Equal(t, newSurvivor(t).put(right, 4, "x").saved(), listFile(t, f))
}

func TestSnapshotReportsWritesThatItOmitsFromShardWithQuorum(t *testing.T) {
	owner := newSurvivor(t)
	owner.commitAnchor()
	owner.write(right, command.Txn{Revision: 6, Effects: []mvcc.Effect{{Key: userKey("z"), Value: []byte("w"), Create: 5, Version: 2}}})
	c := connect(t, newSurvivor(t).only(left), owner.only(right))
	c.current, c.owners = 6, owner.replicas
	f := c.mustSave()
	require.Contains(t, f.Version(), crossshard.OmittedWrites.Label(4))
	require.Equal(t, map[uint64]int64{left: 2, right: 4}, gapsOf(f))
	require.Equal(t, newSurvivor(t).saved(), listFile(t, f))
}

// The first member has missed a split, and no survivor has started the new shard.
func TestSnapshotReadsSplitOffKeysFromParent(t *testing.T) {
	const child = 4
	shards := map[uint64]*kvdpb.Descriptor{
		left:  {Shard: left, Generation: 2, Start: keyspace.Min(), End: userKey("c")},
		child: {Shard: child, Generation: 2, Start: userKey("c"), End: userKey("m")},
		right: {Shard: right, Generation: 1, Start: userKey("m"), End: keyspace.Max()},
	}
	want := newSurvivor(t).put(left, 3, "a").saved()
	for _, applied := range []bool{false, true} {
		parent, complete := newSurvivor(t), int64(3)
		if applied {
			parent.command(left, &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Split{Split: &kvdpb.ShardSplit{
				Epoch: 1, Child: shards[child], Generation: 2,
			}}})
			complete = 2
		}
		parent.view.Index, parent.view.Map = 1, clusterstate.NewMap(2, shards)
		f := connect(t, newSurvivor(t).only(right), parent.put(left, 3, "a").only(left)).mustSave()
		require.Equal(t, map[uint64]int64{left: 3, child: complete, right: 1}, gapsOf(f))
		require.Equal(t, want, listFile(t, f))
	}
}

func TestSnapshotFailsIfShardHasNoSurvivor(t *testing.T) {
	c := connect(t, newSurvivor(t).only(left), newSurvivor(t).only(left))
	err := (&salvage{Saver: c.saver(), pinned: &pinned{}}).pin(t.Context())
	require.ErrorContains(t, err, "1 of 2 shards (3) have no replica on the members that responded (2 of 3)")
}
