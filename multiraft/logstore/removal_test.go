package logstore

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"
)

func TestWhileReplicaIsBeingRemovedAppendsWaitForSyncAndItGetsNoVote(t *testing.T) {
	log := entries(1, 1, 4)
	log[1].Type, log[1].Cmd = raftpb.ConfigChangeEntry, raftpb.MustMarshal(&raftpb.ConfigChange{Type: raftpb.RemoveNode, ReplicaID: 2})
	fs := vfs.NewCrashableMem()
	s := open(t, fs)
	defer func() { must(t, s.Close()) }()
	save := func(commit uint64, add ...raftpb.Entry) {
		must(t, s.SaveRaftState([]raftpb.Update{{ShardID: 1, ReplicaID: 1, State: raftpb.State{Term: 2, Commit: commit}, EntriesToSave: add}}, 1))
	}
	held := func(commit uint64, send ...raftpb.Entry) bool {
		return s.HoldAppend(&raftpb.Message{ShardID: 1, From: 1, Term: 2, Commit: commit, Entries: send}) != nil
	}
	denied := func(candidate, term, index uint64) bool {
		return s.DeniesVote(&raftpb.Message{ShardID: 1, To: 1, From: candidate, LogTerm: term, LogIndex: index})
	}
	crash := func() (commit uint64) {
		fs = fs.CrashClone(vfs.CrashCloneCfg{})
		must(t, s.Close())
		s = open(t, fs)
		state, err := s.ReadRaftState(1, 1, 0)
		must(t, err)
		return state.State.Commit
	}

	save(1, log[0])
	require.True(t, held(1, log[1]), "the removal is not synced")
	save(1, log[1])
	save(1, entries(2, 2, 2)...)
	require.False(t, denied(2, 1, 2), "the removal was overwritten")

	save(1, log[1], log[2])
	for range 2 {
		require.False(t, held(1, log[1], log[2]))
		require.True(t, held(1, log[3]), "a later entry is not synced")
		require.True(t, held(2), "the commit index is not synced")
		require.True(t, denied(2, 1, 3))
		require.False(t, denied(2, 1, 4) || denied(2, 2, 3), "the candidate has the newer log")
		require.False(t, denied(3, 1, 3), "another candidate")
		crash()
	}

	save(2)
	require.False(t, held(2, log[3]))
	require.EqualValues(t, 2, crash())
}
