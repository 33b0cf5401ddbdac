package migrate

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/alarmid"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// laggingAlarms applies the committed alarms only at a barrier, and never if hung is set.
type laggingAlarms struct {
	Alarms
	// mu protects applied, which a check in the background writes.
	mu                 sync.Mutex
	applied, committed []*kvdpb.Alarm
	barriers           int
	err                error
	delay              time.Duration
	hung               bool
}

func (a *laggingAlarms) ActiveAlarms() []*kvdpb.Alarm {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.applied
}

func (a *laggingAlarms) CurrentAlarms(context.Context) ([]*kvdpb.Alarm, error) {
	a.barriers++
	time.Sleep(a.delay)
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.err == nil && !a.hung {
		a.applied = a.committed
	}
	return a.committed, a.err
}

func TestSteadyReadsDoNotWaitForTheAlarms(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &Replacement{Placement: &laggingAlarms{delay: time.Millisecond}}
		for i := range 20 {
			began := time.Now()
			r.ExpectRead()
			require.NoError(t, r.CheckRead(t.Context()))
			require.Equal(t, i == 0, time.Since(began) > 0, "read %d", i)
			time.Sleep(time.Second)
		}
	})
}

func TestMemberThatAppliesNothingRejectsReadsOnlyAfterTheCutover(t *testing.T) {
	alarms := &laggingAlarms{hung: true, committed: []*kvdpb.Alarm{{Member: alarmid.Fence}}}
	r := &Replacement{Placement: alarms}
	require.NoError(t, r.CheckRead(t.Context()))
	alarms.committed = append(alarms.committed, &kvdpb.Alarm{Member: alarmid.Cutover})
	require.ErrorIs(t, r.CheckRead(t.Context()), errReplaced)
}

func TestLaggingMemberLearnsOfMigrationCutoverBeforeRenewingLeases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		alarms := &laggingAlarms{}
		l := &Replacement{Placement: alarms}
		for range 3 {
			require.NoError(t, l.CheckRead(t.Context()))
		}
		require.Equal(t, 1, alarms.barriers, "most keep-alives need no barrier")

		alarms.committed, alarms.err = []*kvdpb.Alarm{{Member: alarmid.Fence}}, errors.New("cut off")
		time.Sleep(alarmsMaxAge)
		require.Equal(t, codes.Unavailable, status.Code(l.CheckRead(t.Context())))
		alarms.err = nil
		require.NoError(t, l.CheckRead(t.Context()))

		alarms.committed = []*kvdpb.Alarm{{Member: alarmid.Fence}, {Member: alarmid.Cutover}}
		require.ErrorIs(t, l.CheckRead(t.Context()), errReplaced)

		alarms.committed = nil
		require.NoError(t, l.CheckRead(t.Context()), "the cutover was aborted")
	})
}

func TestLaggingMemberRejectsLeaseChangesWhileMigrationBlocksWrites(t *testing.T) {
	fenced := func() *Leases {
		return &Leases{Replacement: &Replacement{Placement: &laggingAlarms{committed: []*kvdpb.Alarm{{Member: alarmid.Fence}}}}}
	}
	_, err := fenced().Grant(t.Context(), 1, 10)
	require.ErrorIs(t, err, rpctypes.ErrGRPCCorrupt)
	_, err = fenced().Revoke(t.Context(), 1)
	require.ErrorIs(t, err, rpctypes.ErrGRPCCorrupt)
}
