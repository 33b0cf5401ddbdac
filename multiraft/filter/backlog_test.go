package filter

import (
	"testing"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"
)

// TestBacklogLimitsUnappliedEntries checks which entries count toward the backlog, and which
// appends are rejected.
func TestBacklogLimitsUnappliedEntries(t *testing.T) {
	b := Backlog{Limit: 100}
	var one, other Replica
	log := func(first uint64, sizes ...int) []raftpb.Entry {
		var all []raftpb.Entry
		for i, size := range sizes {
			all = append(all, raftpb.Entry{Index: first + uint64(i), Cmd: make([]byte, size)})
		}
		return all
	}
	step := func(r *Replica, entries ...raftpb.Entry) { b.Stepped(r, &raftpb.Update{EntriesToSave: entries}, false) }

	require.True(t, b.admit(&one, 60))
	require.False(t, b.admit(&one, 60), "the backlog is full")
	step(&one, log(1, 30, 30)...)
	require.EqualValues(t, 60, b.Bytes(), "what was in the queue is in the log")
	require.False(t, b.admit(&one, 60))
	require.True(t, b.admit(&one, 40))
	require.True(t, b.admit(&other, 100), "a replica that holds nothing may exceed the limit")
	require.False(t, b.admit(&other, 1))
	step(&other)
	require.EqualValues(t, 100, b.Bytes(), "raft did not want it")
	step(&one, log(2, 10, 10, 0)...)
	require.EqualValues(t, 20, b.Bytes(), "the first entries were overwritten")
	b.Applied(&one, 3)
	require.Zero(t, b.Bytes(), "an entry without a command is not waited for")

	b.Stepped(&one, &raftpb.Update{EntriesToSave: log(5, 10)}, true)
	require.Zero(t, b.Bytes(), "a leader's own entries do not count")
	require.True(t, b.admit(&one, 50))
	step(&one, log(6, 50)...)
	b.Stepped(&one, &raftpb.Update{Snapshot: raftpb.Snapshot{Index: 50, Term: 1}}, false)
	require.Zero(t, b.Bytes(), "a snapshot took its place")

	require.True(t, b.admit(&one, 50))
	step(&one, log(51, 50)...)
	require.True(t, b.admit(&one, 50))
	b.Stopped(&one)
	require.Zero(t, b.Bytes())
	require.False(t, b.admit(&one, 1))
}
