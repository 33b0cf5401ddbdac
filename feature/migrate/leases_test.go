package migrate

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/alarmid"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// laggingAlarms applies the committed alarms only at a barrier, and never if hung is set.
type laggingAlarms struct {
	Alarms
	applied, committed []*kvdpb.Alarm
	barriers           int
	err                error
	hung               bool
}

func (a *laggingAlarms) ActiveAlarms() []*kvdpb.Alarm {
	return a.applied
}

func (a *laggingAlarms) CurrentAlarms(context.Context) ([]*kvdpb.Alarm, error) {
	a.barriers++
	if a.err == nil && !a.hung {
		a.applied = a.committed
	}
	return a.committed, a.err
}

// replacementAt returns a Replacement in a cluster at the given level.
func replacementAt(level version.Level, alarms Alarms) *Replacement {
	return &Replacement{Placement: alarms, Level: func() version.Level { return level }}
}

func TestReadChecksAlarmsOnlyIfSequencerHasOne(t *testing.T) {
	for _, level := range []version.Level{version.Level10, version.Level11} {
		alarms := &laggingAlarms{}
		r := replacementAt(level, alarms)
		require.NoError(t, r.CheckRead(t.Context()))
		require.Zero(t, alarms.barriers)
		alarms.committed = []*kvdpb.Alarm{{Member: alarmid.Cutover}}
		require.ErrorIs(t, r.checkRead(t.Context(), true), errReplaced)
	}
}

func TestMemberThatAppliesNothingRejectsReadsOnlyAfterTheCutover(t *testing.T) {
	alarms := &laggingAlarms{hung: true, committed: []*kvdpb.Alarm{{Member: alarmid.Fence}}}
	r := replacementAt(version.Level11, alarms)
	require.NoError(t, r.checkRead(t.Context(), true))
	alarms.committed = append(alarms.committed, &kvdpb.Alarm{Member: alarmid.Cutover})
	require.ErrorIs(t, r.checkRead(t.Context(), true), errReplaced)
}

func TestEveryReadUnderFenceChecksAlarms(t *testing.T) {
	alarms := &laggingAlarms{}
	l := replacementAt(version.Level11, alarms)
	require.NoError(t, l.checkRead(t.Context(), true))

	alarms.committed, alarms.err = []*kvdpb.Alarm{{Member: alarmid.Fence}}, errors.New("cut off")
	require.Equal(t, codes.Unavailable, status.Code(l.checkRead(t.Context(), true)))
	alarms.err = nil
	require.NoError(t, l.checkRead(t.Context(), true))

	alarms.committed = []*kvdpb.Alarm{{Member: alarmid.Fence}, {Member: alarmid.Cutover}}
	require.ErrorIs(t, l.checkRead(t.Context(), true), errReplaced)

	alarms.committed = nil
	require.NoError(t, l.checkRead(t.Context(), true), "the cutover was aborted")
}

func TestLaggingMemberRejectsLeaseChangesWhileMigrationBlocksWrites(t *testing.T) {
	fenced := func() *Leases {
		return &Leases{Replacement: replacementAt(version.Level10, &laggingAlarms{committed: []*kvdpb.Alarm{{Member: alarmid.Fence}}})}
	}
	_, err := fenced().Grant(t.Context(), 1, 10)
	require.ErrorIs(t, err, rpctypes.ErrGRPCCorrupt)
	_, err = fenced().Revoke(t.Context(), 1)
	require.ErrorIs(t, err, rpctypes.ErrGRPCCorrupt)
}
