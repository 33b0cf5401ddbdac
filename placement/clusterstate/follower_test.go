package clusterstate

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// followed is a standby whose members follow a cluster with the same cluster ID.
type followed struct {
	*State
	t *testing.T
}

func memberSession(replaces, feeder uint64) *kvdpb.StandbyCommand {
	cmd := follow(77)
	cmd.GetFollow().Feeder, cmd.GetFollow().Replaces, cmd.GetFollow().Follower = feeder, replaces, &kvdpb.StandbyFollower{Feeder: feeder}
	return cmd
}

// newFollowed returns a standby that became current at revision 10, at 100 seconds.
func newFollowed(t *testing.T) followed {
	f := followed{freshState(t), t}
	want(t, invalid, do(f.State, memberSession(0, 1)))
	f.Level = version.Level11
	want(t, none, do(f.State, &kvdpb.NoteBackup{Lines: 1}))
	want(t, none, do(f.State, memberSession(0, 1)))
	want(t, none, do(f.State, copyFrom(1, 8)))
	f.advance(5, 99)
	require.True(t, f.Auth.Standby().Copying)
	f.advance(10, 99)
	require.False(t, f.view().OwnsHistory())
	f.gap(&kvdpb.StandbyGap{UntilMs: 100_000})
	require.True(t, f.view().OwnsHistory())
	return f
}

func (f followed) view() *View { return f.View(nil, 1) }

func (f followed) advance(to, second int64) {
	cmd := advance(f.standby.Session, f.reached(), to)
	cmd.GetAdvance().AtMs = second * 1000
	want(f.t, none, do(f.State, cmd))
}

func (f followed) gap(g *kvdpb.StandbyGap) {
	want(f.t, none, do(f.State, &kvdpb.StandbyCommand{Session: f.standby.Session, Step: &kvdpb.StandbyCommand_Gap{Gap: g}}))
}

func TestFollowerDatesRevisionsOnArrivalAndKeepsCompactedHistory(t *testing.T) {
	f := newFollowed(t)
	f.advance(11, 101)
	f.advance(12, 101)
	f.advance(13, 102)
	want(t, none, do(f.State, &kvdpb.CompactHistory{Revision: 13}))
	v := f.view()
	require.Equal(t, []PointInTime{{10, 99_000}, {12, 101_000}}, slices.Collect(v.PointsInTime()))
	require.EqualValues(t, 8, v.HistoryFloor())
	require.True(t, v.Copied(10))
	require.False(t, v.Copied(11))
	require.NotNil(t, v.GapAt(99_500))
	require.Nil(t, v.GapAt(100_000))
	require.EqualValues(t, 2, v.BackupTimelines())
}

func TestSecondCopyKeepsLastExactRevisionReadable(t *testing.T) {
	f := newFollowed(t)
	want(t, none, do(f.State, copyFrom(1, 20)))
	f.advance(19, 200)
	f.gap(&kvdpb.StandbyGap{UntilMs: 200_000})
	require.Equal(t, []int64{11, 8}, []int64{f.WindowEnd, f.compactRevision})
	require.False(t, f.Auth.Standby().Copying)
	require.NotNil(t, CurrentGap(f.standby.Gaps), "a gap cannot end during a copy")
	want(t, kvdpb.PlacementResult_BUSY, do(f.State, open(1, 19)))

	f.advance(22, 201)
	v := f.view()
	require.Equal(t, []int64{23, 20, 8}, []int64{v.WindowEnd, v.CompactRevision, v.HistoryFloor()})
	require.Equal(t, []bool{false, true, true, false}, []bool{v.Lost(10), v.Lost(11), v.Lost(19), v.Lost(20)})
	want(t, none, do(f.State, open(1, 22)))
	require.EqualValues(t, 20, f.view().HistoryFloor(), "lost revisions stay unreadable after the cutover")
}

func TestTimeRightAfterGapResolvesToRevisionThatEndedIt(t *testing.T) {
	f := newFollowed(t)
	f.gap(&kvdpb.StandbyGap{After: 10, FromMs: 101_000})
	f.advance(20, 200)
	f.gap(&kvdpb.StandbyGap{UntilMs: 200_100})
	f.advance(21, 200)
	require.Equal(t, []PointInTime{{20, 200_000}}, f.view().At(200_200, 300_000))
}

func TestHistoryFloorSkipsLostRevisions(t *testing.T) {
	f := newFollowed(t)
	want(t, none, do(f.State, copyFrom(1, 20)))
	f.advance(20, 200)
	want(t, none, do(f.State, &kvdpb.KeepHistory{Floor: 15}))
	require.EqualValues(t, 20, f.view().HistoryFloor())
}

func TestOnlyLongGapsWithWritesAreKeptAndTheirNumberIsBounded(t *testing.T) {
	f := newFollowed(t)
	restart := func(writes, second int64) {
		want(t, none, do(f.State, memberSession(f.standby.Session, 1)))
		f.advance(f.reached()+writes, second)
		f.gap(&kvdpb.StandbyGap{UntilMs: second * 1000})
	}
	restart(1, 102)
	restart(0, 500)
	require.Len(t, f.standby.Gaps, 1)
	for i := range int64(2 * maxGaps) {
		restart(1, 1000+10*i)
	}
	require.Len(t, f.standby.Gaps, maxGaps)
	require.NotNil(t, f.view().GapAt(1_005_000))
}

func TestDivergedFollowerStopsUntilComparisonSucceeds(t *testing.T) {
	f := newFollowed(t)
	compared := func(difference string) {
		want(t, none, do(f.State, &kvdpb.StandbyCommand{Step: &kvdpb.StandbyCommand_Comparison{Comparison: &kvdpb.StandbyComparison{Difference: difference}}}))
	}
	compared("a key differs")
	want(t, stale, do(f.State, advance(1, 10, 11)))
	again := follow(77)
	again.GetFollow().Feeder, again.GetFollow().Again = 1, true
	want(t, stale, do(f.State, again))
	want(t, invalid, do(f.State, memberSession(2, 2)))
	compared("")
	want(t, stale, do(f.State, memberSession(1, 2)))
	want(t, none, do(f.State, memberSession(2, 2)))
}

func TestCutoverKeepsTimestampsAndEndsGap(t *testing.T) {
	f := newFollowed(t)
	f.advance(11, 101)
	f.advance(12, 105)
	f.gap(&kvdpb.StandbyGap{After: 12, FromMs: 106_000})
	f.advance(15, 200)
	cutover := open(1, 15)
	cutover.GetOpen().AtMs = 201_000
	want(t, none, do(f.State, cutover))
	v := f.view()
	require.Equal(t, []PointInTime{{11, 101_000}}, v.At(103_000, 300_000))
	require.Equal(t, []bool{true, false, true, false}, []bool{v.Copied(10), v.Copied(12), v.Copied(15), v.Copied(16)})
	require.NotNil(t, v.GapAt(150_000))
	require.Nil(t, v.GapAt(201_000))
	require.Equal(t, []PointInTime{{15, 200_000}}, v.At(202_000, 300_000))
}
