package clusterstate

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/authstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

func follow(source uint64) *kvdpb.StandbyCommand {
	return &kvdpb.StandbyCommand{Step: &kvdpb.StandbyCommand_Follow{Follow: &kvdpb.StandbyFollow{Source: source, Name: "http://old:2379"}}}
}

func copyFrom(session uint64, exact int64) *kvdpb.StandbyCommand {
	return &kvdpb.StandbyCommand{Session: session, Step: &kvdpb.StandbyCommand_Copy{Copy: &kvdpb.StandbyCopy{Exact: exact}}}
}

func advance(session uint64, from, to int64) *kvdpb.StandbyCommand {
	return &kvdpb.StandbyCommand{Session: session, Step: &kvdpb.StandbyCommand_Advance{Advance: &kvdpb.StandbyAdvance{From: from, To: to}}}
}

func open(session uint64, revision int64) *kvdpb.StandbyCommand {
	return &kvdpb.StandbyCommand{Session: session, Step: &kvdpb.StandbyCommand_Open{Open: &kvdpb.StandbyOpen{Revision: revision}}}
}

// freshState returns a cluster at compatibility level 2 that has never been written to. Member 1 is
// the sequencer.
func freshState(t *testing.T, splitKeys ...string) *State {
	t.Helper()
	s := NewState()
	want(t, none, do(s, testInit(t, 3, splitKeys...)))
	want(t, none, do(s, &kvdpb.Claim{Member: 1, Replica: 1, Incarnation: 10}))
	want(t, none, do(s, &kvdpb.PlacementServing{Epoch: 1, WindowEnd: 2}))
	want(t, none, do(s, &kvdpb.RaiseLevel{Level: uint32(version.Level2), Members: s.Everybody()}))
	return s
}

func TestOnlyEmptyClusterCanBecomeStandby(t *testing.T) {
	s := freshState(t)
	want(t, invalid, do(s, follow(0)))
	want(t, invalid, do(s, follow(77))) // the cluster's own ID
	want(t, notFound, do(s, advance(0, 1, 2)))
	want(t, none, do(s, &kvdpb.ExtendWindow{Epoch: 1, End: 130}))
	want(t, invalid, do(s, follow(5)))
	require.Nil(t, s.View(nil, 1).Standby())

	old := servingState(t, 1)
	want(t, invalid, do(old, follow(5)))
	require.Contains(t, do(old, follow(5)).Reason, "needs level 2")
}

func TestStandbyProgressesFromInitialCopyToCutover(t *testing.T) {
	s := freshState(t, "m")
	v0 := s.View(nil, 1)
	require.EqualValues(t, 1, want(t, none, do(s, follow(5))).Standby.Session)
	v1 := s.View(v0, 2)
	require.False(t, v1.SameNews(v0))
	require.Equal(t, "http://old:2379", v1.Auth.Standby().Name)
	require.False(t, v1.Auth.Standby().Copying, "an empty source has been copied")

	want(t, none, do(s, copyFrom(1, 40)))
	require.True(t, s.Auth.Standby().Copying)
	want(t, none, do(s, advance(1, 1, 30)))
	want(t, busy, do(s, open(1, 30)))
	want(t, stale, do(s, advance(1, 31, 35)))
	// An Advance step whose range partly overlaps the revisions that were already replicated is
	// rejected.
	want(t, stale, do(s, advance(1, 29, 35)))
	// Repeating an earlier Advance step succeeds.
	want(t, none, do(s, advance(1, 1, 30)))
	require.EqualValues(t, 31, s.WindowEnd)
	s = reloaded(t, s)
	require.True(t, s.Auth.Standby().Copying)
	require.EqualValues(t, 0, s.compactRevision)
	want(t, none, do(s, advance(1, 30, 50)))
	require.False(t, s.Auth.Standby().Copying)
	require.EqualValues(t, 40, s.compactRevision, "as at the source, nothing older can be read")
	// A new copy must start above revision 50, which the standby already has.
	want(t, invalid, do(s, copyFrom(1, 50)))

	// A standby rejects reserving revisions, merges and auth changes, but allows splits.
	want(t, busy, do(s, &kvdpb.ExtendWindow{Epoch: 1, End: 300}))
	want(t, busy, s.beginMerge(&kvdpb.BeginMerge{Left: 2, Right: 3, LeftGeneration: 1, RightGeneration: 1}))
	want(t, busy, do(s, &kvdpb.AuthCommand{Id: 1, Change: &kvdpb.AuthCommand_AddRole{AddRole: &kvdpb.AuthName{Name: "r"}}}))
	want(t, none, do(s, &kvdpb.BeginSplit{Parent: 2, Generation: 1, Key: keyspace.User([]byte("c"))}))

	// A new replication session takes over. It must follow the same source cluster.
	want(t, invalid, do(s, follow(6)))
	before := s.Auth.Version()
	require.EqualValues(t, 2, want(t, none, do(s, follow(5))).Standby.Session)
	require.NotEqual(t, before, s.Auth.Version())
	want(t, stale, do(s, advance(1, 50, 51)))
	want(t, stale, do(s, open(1, 50)))

	want(t, stale, do(s, open(2, 49)))
	require.Nil(t, want(t, none, do(s, open(2, 50))).Standby)
	require.Nil(t, reloaded(t, s).Auth.Standby())
	require.Zero(t, s.Auth.Version())
	require.EqualValues(t, 51, s.WindowEnd)
	want(t, none, do(s, &kvdpb.ExtendWindow{Epoch: 1, End: 300}))
	want(t, notFound, do(s, open(2, 50)))
	// The cluster has data now, so it cannot become a standby again.
	want(t, invalid, do(s, follow(5)))
}

// A replication process that was replaced by another one cannot resume automatically.
func TestReplacedMigrationProcessCannotResumeReplicationToStandby(t *testing.T) {
	s := freshState(t)
	from := func(feeder uint64, again bool) *kvdpb.StandbyCommand {
		return &kvdpb.StandbyCommand{Step: &kvdpb.StandbyCommand_Follow{Follow: &kvdpb.StandbyFollow{Source: 5, Feeder: feeder, Again: again}}}
	}
	want(t, stale, do(s, from(7, true)))
	want(t, none, do(s, from(7, false)))
	require.EqualValues(t, 2, want(t, none, do(s, from(7, true))).Standby.Session)
	want(t, none, do(s, from(8, false)))
	want(t, stale, do(s, from(7, true)))
	want(t, none, do(s, from(8, true)))
	want(t, none, do(s, open(4, 1)))
	want(t, stale, do(s, from(8, true)))
}

// The revision up to which a standby has replicated is changed neither by a sequencer's Release
// with an outdated revision nor by a new sequencer.
func TestStandbyKeepsReplicationProgressWhenSequencerChanges(t *testing.T) {
	s := freshState(t)
	want(t, none, do(s, follow(5)))
	want(t, none, do(s, advance(1, 1, 20)))
	want(t, none, do(s, &kvdpb.PlacementRelease{Epoch: 1, NextRevision: 2}))
	require.EqualValues(t, 21, s.WindowEnd)
	want(t, none, do(s, &kvdpb.Claim{PreviousEpoch: 1, Member: 2, Replica: 2, Incarnation: 20}))
	// The new sequencer does not serve yet.
	want(t, deposed, do(s, advance(1, 20, 30)))
	want(t, none, do(s, &kvdpb.PlacementServing{Epoch: 2, WindowEnd: 300}))
	require.EqualValues(t, 21, s.WindowEnd)
}

func TestStandbyCopiesUsersAndRoles(t *testing.T) {
	s := freshState(t)
	want(t, none, do(s, &kvdpb.AuthCommand{Id: 1, Change: &kvdpb.AuthCommand_AddRole{AddRole: &kvdpb.AuthName{Name: "own"}}}))
	_, err := s.TakeChanges()
	require.NoError(t, err)
	want(t, none, do(s, follow(5)))
	users := &kvdpb.AuthState{Enabled: true, Revision: 9, Secret: make([]byte, authstate.SecretBytes),
		Users: []*kvdpb.AuthUser{{Name: "root", Roles: []string{"root"}, Generation: 9}}, Roles: []*kvdpb.AuthRole{{Name: "root"}}}
	take := func(session uint64, users *kvdpb.AuthState) *kvdpb.PlacementResult {
		return do(s, &kvdpb.StandbyCommand{Session: session, Step: &kvdpb.StandbyCommand_Users{Users: users}})
	}
	want(t, stale, take(7, users))
	// Without a root user, authentication could never be disabled again.
	want(t, invalid, take(1, &kvdpb.AuthState{Enabled: true, Revision: 9}))
	want(t, none, take(1, users))
	require.True(t, s.Auth.Enabled())
	require.NotNil(t, s.Auth.Standby())
	changes, err := s.TakeChanges()
	require.NoError(t, err)
	kept := map[string]bool{}
	for _, c := range changes {
		kept[string(c.Name)] = c.Value != nil
	}
	require.Equal(t, map[string]bool{"placement/state": true, "placement/auth": true, "placement/auth/user/root": true,
		"placement/auth/role/root": true, "placement/auth/role/own": false}, kept)
	want(t, none, do(s, open(1, 1)))
	require.EqualValues(t, 9, s.Auth.Version(), "users stay")
}

// After --force-new-cluster, the surviving member may lack revisions that the standby had reached.
func TestStandbyCannotResumeOrCutOverAfterForceNewCluster(t *testing.T) {
	s := freshState(t)
	want(t, none, do(s, follow(5)))
	want(t, none, do(s, advance(1, 1, 20)))
	want(t, none, s.Apply(&kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_ForceNewCluster{
		ForceNewCluster: &kvdpb.ForceNewCluster{Member: 1, Revision: 15}}}))
	require.True(t, s.Auth.Standby().Copying)
	for _, c := range []*kvdpb.StandbyCommand{follow(5), advance(1, 20, 21), open(1, 20)} {
		require.Contains(t, want(t, invalid, do(s, c)).Reason, "start over with a new cluster")
	}
}

// Progress and comparison reports survive a new replication session and do not affect the auth
// state. After the cutover, the cluster records which source it replaced.
func TestStandbyRecordsProgressAndRemembersSourceAfterCutover(t *testing.T) {
	s := freshState(t)
	progress := func(session uint64) *kvdpb.StandbyCommand {
		return &kvdpb.StandbyCommand{Session: session, Step: &kvdpb.StandbyCommand_Progress{Progress: &kvdpb.StandbyProgress{Phase: "copying", Done: 7}}}
	}
	compared := &kvdpb.StandbyCommand{Step: &kvdpb.StandbyCommand_Comparison{Comparison: &kvdpb.StandbyComparison{Keys: 9}}}
	want(t, notFound, do(s, compared))
	want(t, none, do(s, follow(5)))
	before := s.Auth
	want(t, stale, do(s, progress(7)))
	want(t, none, do(s, progress(1)))
	want(t, none, do(s, compared))
	require.Same(t, before, s.Auth)
	want(t, none, do(s, follow(5)))
	b := reloaded(t, s).View(nil, 1).Standby()
	require.EqualValues(t, 7, b.Progress.Done)
	require.EqualValues(t, 9, b.Comparison.Keys)

	want(t, none, do(s, advance(2, 1, 20)))
	require.Nil(t, s.View(nil, 1).Origin())
	hash := hashOf(t, s)
	want(t, none, do(s, open(2, 20)))
	require.NotEqual(t, hash, hashOf(t, s))
	origin := reloaded(t, s).View(nil, 1).Origin()
	require.EqualValues(t, 5, origin.Source)
	require.EqualValues(t, 20, origin.Revision)
}

func hashOf(t *testing.T, s *State) uint64 {
	t.Helper()
	hash, err := s.View(nil, 1).Hash()
	require.NoError(t, err)
	return hash
}
