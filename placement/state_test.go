package placement

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/kvd-io/kvd/internal/protoutil"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	none      = kvdpb.PlacementResult_NONE
	stale     = kvdpb.PlacementResult_STALE
	notFound  = kvdpb.PlacementResult_NOT_FOUND
	invalid   = kvdpb.PlacementResult_INVALID
	compacted = kvdpb.PlacementResult_COMPACTED
	deposed   = kvdpb.PlacementResult_DEPOSED
)

// do applies a command in the current epoch.
func do(s *clusterstate.State, c any) *kvdpb.PlacementResult {
	cmd := clusterstate.Command(c)
	cmd.Epoch = s.Own.Epoch
	return s.Apply(cmd)
}

func want(t *testing.T, r kvdpb.PlacementResult_Rejection, res *kvdpb.PlacementResult) *kvdpb.PlacementResult {
	t.Helper()
	require.Equal(t, r, res.Rejection, res.Reason)
	return res
}

// servingState returns the state of a cluster in which member 1 is the serving sequencer.
func servingState(t *testing.T, members int, splitKeys ...string) *clusterstate.State {
	t.Helper()
	s := clusterstate.NewState()
	want(t, none, do(s, testInit(t, members, splitKeys...)))
	want(t, none, do(s, &kvdpb.Claim{Member: 1, Replica: 1, Incarnation: 10}))
	want(t, none, do(s, &kvdpb.PlacementServing{Epoch: 1, WindowEnd: 100}))
	return s
}

// cells is a simple reference model of the range map. It divides the key space into a fixed number
// of cells and records the shard of each.
type cells struct {
	shard   []uint64
	gen     map[uint64]uint64
	seeding map[uint64]*seedingCell // by child
	dead    map[uint64]bool
	next    uint64
	version uint64
}

type seedingCell struct {
	parent uint64
	from   int
	seeded map[uint64]bool
}

const cellCount = 12

func cellKey(i int) []byte {
	if i == cellCount {
		return keyspace.Max()
	}
	if i == 0 {
		return keyspace.Min()
	}
	return keyspace.User([]byte{byte(i)})
}

func (c *cells) end(shard uint64) int {
	for i := cellCount - 1; i >= 0; i-- {
		if c.shard[i] == shard {
			return i + 1
		}
	}
	return -1
}

func (c *cells) childOf(parent uint64) uint64 {
	for id, s := range c.seeding {
		if s.parent == parent {
			return id
		}
	}
	return 0
}

func (c *cells) begin(parent, gen uint64, at int) kvdpb.PlacementResult_Rejection {
	if c.seeding[parent] != nil {
		return invalid
	}
	if c.gen[parent] == 0 || c.end(parent) < 0 {
		return notFound
	}
	if c.gen[parent] != gen {
		return stale
	}
	if at <= 0 || at >= cellCount || c.shard[at] != parent || c.shard[at-1] != parent {
		return invalid
	}
	if child := c.childOf(parent); child != 0 {
		if c.seeding[child].from == at {
			return none
		}
		return stale
	}
	c.seeding[c.next] = &seedingCell{parent, at, map[uint64]bool{}}
	c.next++
	c.version++
	return none
}

func (c *cells) confirm(child, member uint64, confirmed map[uint64]map[uint64]bool) kvdpb.PlacementResult_Rejection {
	if done := confirmed[child]; done != nil {
		if !done[member] {
			done[member] = true
			c.version++
		}
		return none
	}
	s := c.seeding[child]
	if s == nil {
		return notFound
	}
	if s.seeded[member] {
		return none
	}
	s.seeded[member] = true
	c.version++
	if len(s.seeded) == 2 {
		end := c.end(s.parent)
		for i := s.from; i < end; i++ {
			c.shard[i] = child
		}
		c.gen[s.parent]++
		c.gen[child] = c.gen[s.parent]
		delete(c.seeding, child)
		confirmed[child] = s.seeded
	}
	return none
}

func (c *cells) abort(child uint64, confirmed map[uint64]map[uint64]bool) kvdpb.PlacementResult_Rejection {
	s := c.seeding[child]
	switch {
	case c.dead[child]:
		return none
	case c.gen[child] != 0 && s == nil:
		return stale
	case s == nil:
		return notFound
	case len(s.seeded) > 0:
		return stale
	}
	delete(c.seeding, child)
	c.dead[child] = true
	c.version++
	return none
}

// TestRandomShardSplitsMatchReferenceModel applies random split commands to the state machine and
// to the reference model, with restarts and snapshots in between, and compares the results.
func TestRandomShardSplitsMatchReferenceModel(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		disk := newMemStorage()
		var seen *clusterstate.View
		machine := func() *Machine {
			m := NewMachine(disk.open, func(v *clusterstate.View) { seen = v })
			_, err := m.Open(nil)
			require.NoError(rt, err)
			return m
		}
		m := machine()
		index := uint64(0)
		apply := func(c any) *kvdpb.PlacementResult {
			cmd := clusterstate.Command(c)
			cmd.Epoch = m.state.Own.Epoch
			b, err := proto.Marshal(cmd)
			require.NoError(rt, err)
			index++
			e := []multiraft.Entry{{Index: index, Cmd: b}}
			require.NoError(rt, m.Apply(e))
			res := &kvdpb.PlacementResult{}
			require.NoError(rt, proto.Unmarshal(e[0].Data, res))
			require.EqualValues(rt, res.Rejection, e[0].Result)
			return res
		}
		apply(testInit(t, 3))
		apply(&kvdpb.Claim{Member: 1, Replica: 1, Incarnation: 1})
		apply(&kvdpb.PlacementServing{Epoch: 1, WindowEnd: 10})

		model := &cells{gen: map[uint64]uint64{2: 1}, seeding: map[uint64]*seedingCell{}, dead: map[uint64]bool{}, next: 3, version: 1}
		for range cellCount {
			model.shard = append(model.shard, 2)
		}
		confirmed := map[uint64]map[uint64]bool{}
		id := rapid.Uint64Range(2, 8)
		rt.Repeat(map[string]func(*rapid.T){
			"begin": func(rt *rapid.T) {
				parent, at := id.Draw(rt, "parent"), rapid.IntRange(0, cellCount).Draw(rt, "at")
				gen := model.gen[parent] + uint64(rapid.IntRange(0, 4).Draw(rt, "ahead")/4)
				res := apply(&kvdpb.BeginSplit{Parent: parent, Generation: gen, Key: cellKey(at)})
				require.Equal(rt, model.begin(parent, gen, at), res.Rejection, res.Reason)
			},
			"confirm": func(rt *rapid.T) {
				child, member := id.Draw(rt, "child"), rapid.Uint64Range(1, 3).Draw(rt, "member")
				res := apply(&kvdpb.ConfirmSeed{Child: child, Member: member})
				require.Equal(rt, model.confirm(child, member, confirmed), res.Rejection, res.Reason)
			},
			"abort": func(rt *rapid.T) {
				child := id.Draw(rt, "child")
				res := apply(&kvdpb.AbortSplit{Child: child})
				require.Equal(rt, model.abort(child, confirmed), res.Rejection, res.Reason)
			},
			"garbage": func(rt *rapid.T) {
				index++
				// Make the command undecodable: no valid protobuf message begins with a field of
				// wire type 7.
				e := []multiraft.Entry{{Index: index, Cmd: append([]byte{0x0f}, rapid.SliceOfN(rapid.Byte(), 0, 3).Draw(rt, "bytes")...)}}
				require.NoError(rt, m.Apply(e))
				require.NotZero(rt, e[0].Result)
			},
			"reopen": func(rt *rapid.T) {
				before := proto.CloneOf(m.state.Proto())
				m = machine()
				require.True(rt, proto.Equal(before, m.state.Proto()))
			},
			"snapshot": func(rt *rapid.T) {
				captured, err := m.PrepareSnapshot()
				require.NoError(rt, err)
				var stream bytes.Buffer
				require.NoError(rt, m.SaveSnapshot(captured, &stream, nil))
				other := newMemStorage()
				require.NoError(rt, other.Write(1, []clusterstate.Record{{Name: clusterstate.RecordName(clusterstate.DeadKind, 1234), Value: []byte{1}}}))
				copied := NewMachine(other.open, func(*clusterstate.View) {})
				_, err = copied.Open(nil)
				require.Error(rt, err, "a tombstone without a first entry")
				require.NoError(rt, other.Write(1, []clusterstate.Record{{Name: clusterstate.RecordName(clusterstate.DeadKind, 1234), Value: nil}}))
				_, err = copied.Open(nil)
				require.NoError(rt, err)
				require.NoError(rt, copied.RecoverFromSnapshot(&stream, nil))
				require.True(rt, proto.Equal(m.state.Proto(), copied.state.Proto()))
				require.Equal(rt, index, other.AppliedIndex())
				other.crash()
				reopened, err := clusterstate.LoadState(other)
				require.NoError(rt, err)
				require.True(rt, proto.Equal(m.state.Proto(), reopened.Proto()))
			},
			"": func(rt *rapid.T) {
				require.NoError(rt, m.state.Check())
				require.Equal(rt, model.version, seen.Map.Version())
				require.Equal(rt, model.next, m.state.NextShard)
				require.Len(rt, seen.Map.Seeding(), len(model.seeding))
				for i, shard := range model.shard {
					d := seen.Map.Lookup(cellKey(i))
					require.NotNil(rt, d)
					require.Equal(rt, shard, d.Shard, "cell %d", i)
					require.Equal(rt, model.gen[shard], d.Generation)
					require.Same(rt, d, seen.Map.ByID(shard))
				}
				from, to := 3, 8
				var over []uint64
				for _, d := range seen.Map.Overlapping(keyspace.Span{Start: cellKey(from), End: cellKey(to)}) {
					over = append(over, d.Shard)
				}
				require.Equal(rt, slices.Compact(slices.Clone(model.shard[from:to])), over)
				for dead := range model.dead {
					require.True(rt, seen.Dead(dead))
					require.Nil(rt, seen.Map.ByID(dead))
				}
			},
		})
	})
}

func TestCorruptOrOutdatedPlacementSnapshotIsRejected(t *testing.T) {
	m := NewMachine(newMemStorage().open, func(*clusterstate.View) {})
	_, err := m.Open(nil)
	require.NoError(t, err)
	b, err := proto.Marshal(clusterstate.Command(testInit(t, 3)))
	require.NoError(t, err)
	require.NoError(t, m.Apply([]multiraft.Entry{{Index: 5, Cmd: b}}))
	captured, err := m.PrepareSnapshot()
	require.NoError(t, err)
	good := captured.([]byte)
	for i := range good {
		bad := slices.Clone(good)
		bad[i] ^= 0x40
		_, _, err := readSnapshot(bytes.NewReader(bad))
		require.Error(t, err, "byte %d", i)
		_, _, err = readSnapshot(bytes.NewReader(good[:i]))
		require.Error(t, err, "cut at %d", i)
	}
	require.NoError(t, m.Apply([]multiraft.Entry{{Index: 9, Cmd: nil}}))
	require.ErrorContains(t, m.RecoverFromSnapshot(bytes.NewReader(good), nil), "behind")
	require.Error(t, m.SaveSnapshot("x", &bytes.Buffer{}, nil))
	require.NoError(t, m.Close())
	require.NoError(t, m.Close())
	require.Error(t, m.Apply([]multiraft.Entry{{Index: 10}}))
}

func FuzzReadSnapshot(f *testing.F) {
	m := NewMachine(newMemStorage().open, func(*clusterstate.View) {})
	_, err := m.Open(nil)
	require.NoError(f, err)
	for _, in := range []*kvdpb.PlacementInit{nil, testInit(f, 3)} {
		if in != nil {
			b, err := proto.Marshal(clusterstate.Command(in))
			require.NoError(f, err)
			require.NoError(f, m.Apply([]multiraft.Entry{{Index: 5, Cmd: b}}))
		}
		captured, err := m.PrepareSnapshot()
		require.NoError(f, err)
		f.Add(captured.([]byte))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if _, s, err := readSnapshot(bytes.NewReader(b)); err == nil {
			require.NoError(t, s.Check())
		}
	})
}

func FuzzApply(f *testing.F) {
	for _, c := range []any{testInit(f, 3), &kvdpb.Claim{Member: 1, Replica: 1, Incarnation: 1},
		&kvdpb.BeginSplit{Parent: 2, Generation: 1, Key: []byte{1, 5}}} {
		b, err := proto.Marshal(clusterstate.Command(c))
		require.NoError(f, err)
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		m := NewMachine(newMemStorage().open, func(*clusterstate.View) {})
		_, err := m.Open(nil)
		require.NoError(t, err)
		first, err := proto.Marshal(clusterstate.Command(testInit(t, 3)))
		require.NoError(t, err)
		for i, cmd := range [][]byte{b, first, b, b} {
			err := m.Apply([]multiraft.Entry{{Index: uint64(i) + 1, Cmd: cmd}})
			if newer := (*protoutil.UnknownFieldError)(nil); errors.As(err, &newer) {
				break // the member exits and applies nothing more until it is upgraded
			}
			require.NoError(t, err, fmt.Sprint(i))
		}
		require.NoError(t, m.state.Check())
	})
}
