package clusterstate

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func alarm(member uint64, kind kvdpb.Alarm_Type, cause kvdpb.Alarm_Cause) *kvdpb.Alarm {
	return &kvdpb.Alarm{Member: member, Type: kind, Cause: cause}
}

func TestAlarmsStayActiveUntilCleared(t *testing.T) {
	s := servingState(t, 3)
	before := s.View(nil, 1)
	want(t, none, do(s, &kvdpb.RaiseAlarm{Alarm: alarm(2, kvdpb.Alarm_NO_SPACE, kvdpb.Alarm_QUOTA)}))
	want(t, none, do(s, &kvdpb.RaiseAlarm{Alarm: alarm(2, kvdpb.Alarm_NO_SPACE, kvdpb.Alarm_QUOTA)}))
	want(t, none, do(s, &kvdpb.RaiseAlarm{Alarm: alarm(2, kvdpb.Alarm_NO_SPACE, kvdpb.Alarm_DISK)}))
	want(t, none, do(s, &kvdpb.RaiseAlarm{Alarm: alarm(1, kvdpb.Alarm_CORRUPT, kvdpb.Alarm_REQUESTED)}))
	raised := s.View(before, 2)
	require.Empty(t, before.Alarms, "old views stay as they were")
	require.False(t, raised.SameNews(before))
	require.Len(t, raised.Alarms, 3, "an alarm that stands is raised no second time")
	require.EqualValues(t, 1, raised.Alarms[0].Member, "sorted")
	require.NoError(t, s.Check())

	// Alarms survive serialization.
	again, err := StateFromProto(proto.CloneOf(s.Proto()))
	require.NoError(t, err)
	require.True(t, proto.Equal(s.Proto(), again.Proto()))

	// Clearing the disk alarm leaves the quota alarm active. With AnyCause, as for a client's
	// "alarm disarm", the alarms of all causes are cleared.
	want(t, none, do(s, &kvdpb.ClearAlarm{Alarm: alarm(2, kvdpb.Alarm_NO_SPACE, kvdpb.Alarm_DISK)}))
	require.Len(t, s.View(raised, 3).Alarms, 2)
	want(t, none, do(s, &kvdpb.RaiseAlarm{Alarm: alarm(2, kvdpb.Alarm_NO_SPACE, kvdpb.Alarm_DISK)}))
	want(t, none, do(s, &kvdpb.ClearAlarm{Alarm: alarm(2, kvdpb.Alarm_NO_SPACE, kvdpb.Alarm_REQUESTED), AnyCause: true}))
	left := s.View(raised, 4)
	require.Len(t, left.Alarms, 1)
	require.Equal(t, kvdpb.Alarm_CORRUPT, left.Alarms[0].Type)
	require.Len(t, raised.Alarms, 3)
	want(t, none, do(s, &kvdpb.ClearAlarm{Alarm: alarm(9, kvdpb.Alarm_NO_SPACE, kvdpb.Alarm_DISK)}))
	require.True(t, s.View(left, 5).SameNews(left), "nothing was cleared")
}

func TestRaiseAlarmRejectsInvalidTypeAndTooManyAlarms(t *testing.T) {
	s := servingState(t, 1)
	want(t, invalid, do(s, &kvdpb.RaiseAlarm{}))
	want(t, invalid, do(s, &kvdpb.RaiseAlarm{Alarm: alarm(1, 99, 0)}))
	for i := range maxAlarms {
		want(t, none, do(s, &kvdpb.RaiseAlarm{Alarm: alarm(uint64(i), kvdpb.Alarm_CORRUPT, 0)}))
	}
	want(t, invalid, do(s, &kvdpb.RaiseAlarm{Alarm: alarm(maxAlarms, kvdpb.Alarm_CORRUPT, 0)}))
	require.NoError(t, s.Check())
}

func TestDowngradeTargetIsPersisted(t *testing.T) {
	s := servingState(t, 1)
	v := s.View(nil, 1)
	want(t, none, do(s, &kvdpb.Downgrade{Target: "3.6.0"}))
	next := s.View(v, 2)
	require.False(t, next.SameNews(v))
	require.Equal(t, "3.6.0", next.Downgrade.GetTarget())
	again, err := StateFromProto(proto.CloneOf(s.Proto()))
	require.NoError(t, err)
	require.Equal(t, "3.6.0", again.downgrade.GetTarget())
	want(t, none, do(s, &kvdpb.Downgrade{}))
	require.Empty(t, s.View(next, 3).Downgrade.GetTarget())
}
