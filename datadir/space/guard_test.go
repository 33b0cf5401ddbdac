package space

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// world fakes a guard's environment: a store whose garbage is freed by a flush, a disk, and the
// cluster's alarms.
type world struct {
	sync.Mutex
	size, garbage int64
	flushes       int
	free          int64
	alarms        []*kvdpb.Alarm
	fails         error
}

func (w *world) ActiveAlarms() []*kvdpb.Alarm {
	w.Lock()
	defer w.Unlock()
	return slices.Clone(w.alarms)
}

func (w *world) RaiseAlarm(_ context.Context, a *kvdpb.Alarm) error {
	w.Lock()
	defer w.Unlock()
	if w.fails == nil {
		w.alarms = append(w.alarms, a)
	}
	return w.fails
}

func (w *world) ClearAlarm(_ context.Context, a *kvdpb.Alarm, _ bool) error {
	w.Lock()
	defer w.Unlock()
	if w.fails == nil {
		w.alarms = slices.DeleteFunc(w.alarms, func(b *kvdpb.Alarm) bool { return a.Cause == b.Cause && a.Member == b.Member })
	}
	return w.fails
}

func (w *world) set(f func()) {
	w.Lock()
	defer w.Unlock()
	f()
}

func (w *world) causes() (causes []kvdpb.Alarm_Cause) {
	for _, a := range w.ActiveAlarms() {
		causes = append(causes, a.Cause)
	}
	return causes
}

func (w *world) guard(quota, reserve int64) *Guard {
	return New(Config{
		Member: 7, Quota: quota, Reserve: reserve,
		Needed: func() bool { return true }, FreeGarbage: func() {}, Removed: func(uint64) bool { return false },
		Disks: func() ([]Disk, error) {
			w.Lock()
			defer w.Unlock()
			return []Disk{{Total: 1000, Free: w.free}, {Total: 1 << 40, Free: 1 << 39}}, nil
		},
		Size: func() int64 {
			w.Lock()
			defer w.Unlock()
			return w.size + w.garbage
		},
		Reclaim: func() {
			w.Lock()
			defer w.Unlock()
			w.garbage = 0
			w.flushes++
		},
		Alarms: w,
	})
}

// write simulates a put. If the guard admits it, the store grows.
func write(w *world, g *Guard, bytes int64) error {
	err := g.Grow(context.Background(), int(bytes))
	if err == nil {
		w.set(func() { w.size += bytes })
	}
	return err
}

func TestQuotaAlarmIsRaisedAndDisarmed(t *testing.T) {
	w := &world{free: 500}
	g := w.guard(53248, 0)
	puts := 0
	for write(w, g, 4100) == nil {
		puts++
	}
	require.Equal(t, 12, puts, "a dozen values of 4 KiB fit into 13 pages")
	require.Equal(t, []kvdpb.Alarm_Cause{kvdpb.Alarm_QUOTA}, w.causes())
	require.Equal(t, uint64(7), w.alarms[0].Member)
	require.ErrorIs(t, write(w, g, 1), rpctypes.ErrGRPCNoSpace, "however small")
	require.NoError(t, g.Change(), "deletions go on")

	// If the alarm is disarmed without a compaction, the next write raises it again. After a
	// compaction, writes succeed.
	w.set(func() { w.alarms = nil })
	g.Cleared()
	require.NoError(t, write(w, g, 64), "there is a little room left")
	require.ErrorIs(t, write(w, g, 4100), rpctypes.ErrGRPCNoSpace)
	w.set(func() { w.size, w.garbage, w.alarms = 4164, w.size, nil })
	g.Cleared()
	require.NoError(t, write(w, g, 4100))
	require.Equal(t, int64(53248), g.Quota())
}

func TestDisarmedAlarmIsNotRaisedAgainImmediately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{free: 500, size: 150}
		g := w.guard(100, 0)
		g.Start()
		defer g.Close()
		synctest.Wait()
		require.Len(t, w.causes(), 1)
		w.set(func() { w.alarms = nil })
		g.Cleared()
		time.Sleep(2 * interval)
		synctest.Wait()
		require.Empty(t, w.causes(), "nobody has written since")
		require.ErrorIs(t, write(w, g, 1), rpctypes.ErrGRPCNoSpace)
		require.Len(t, w.causes(), 1)
		w.set(func() { w.alarms = nil })
		g.Cleared()
		time.Sleep(clearGrace + interval)
		synctest.Wait()
		require.Len(t, w.causes(), 1, "the store is still too large")
	})
}

func TestQuotaIsEnforcedIfAlarmCannotBeRaised(t *testing.T) {
	w := &world{free: 500, fails: errors.New("no sequencer")}
	g := w.guard(100, 0)
	require.ErrorIs(t, write(w, g, 101), rpctypes.ErrGRPCNoSpace, "it is too large whoever knows of it")
	require.NoError(t, write(w, g, 99))
	w.set(func() { w.fails = nil })
	require.ErrorIs(t, write(w, g, 2), rpctypes.ErrGRPCNoSpace)
	require.Len(t, w.causes(), 1)
}

func TestQuotaAlarmIsRaisedForWritesThatCameThroughOtherMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{free: 500}
		g := w.guard(100, 0)
		g.Start()
		defer g.Close()
		// The periodic check notices writes that came through other members.
		w.set(func() { w.size = 150 })
		time.Sleep(2 * interval)
		synctest.Wait()
		require.Equal(t, []kvdpb.Alarm_Cause{kvdpb.Alarm_QUOTA}, w.causes())

		// After a compaction and a disarm through another member, this member gets time to collect
		// garbage before it enforces the quota.
		w.set(func() { w.alarms = nil })
		time.Sleep(2 * interval)
		synctest.Wait()
		require.Empty(t, w.causes())
		require.NoError(t, g.Grow(t.Context(), 1))
		w.set(func() { w.size, w.garbage = 50, 100 })
		time.Sleep(2 * clearGrace)
		synctest.Wait()
		require.Empty(t, w.causes())
		require.NotZero(t, w.flushes)

		// If the alarm is disarmed without a compaction, it is raised again.
		w.set(func() { w.size = 150 })
		time.Sleep(2 * interval)
		synctest.Wait()
		w.set(func() { w.alarms = nil })
		time.Sleep(2 * clearGrace)
		synctest.Wait()
		require.Equal(t, []kvdpb.Alarm_Cause{kvdpb.Alarm_QUOTA}, w.causes())
	})
}

func TestDiskAlarmClearsWhenSpaceIsFreed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{free: 200}
		g := w.guard(0, 100)
		g.Start()
		defer g.Close()
		synctest.Wait()
		require.NoError(t, g.Grow(t.Context(), 1<<20), "no quota")
		w.set(func() { w.free, w.fails = 99, errors.New("no sequencer") })
		time.Sleep(2 * interval)
		synctest.Wait()
		require.ErrorIs(t, g.Grow(t.Context(), 1), rpctypes.ErrGRPCNoSpace, "refused before the cluster knows")
		w.set(func() { w.fails = nil })
		time.Sleep(2 * interval)
		synctest.Wait()
		require.Equal(t, []kvdpb.Alarm_Cause{kvdpb.Alarm_DISK}, w.causes())
		w.set(func() { w.free = 110 })
		time.Sleep(2 * interval)
		synctest.Wait()
		require.Len(t, w.causes(), 1, "it does not flap")
		w.set(func() { w.free = 126 })
		time.Sleep(2 * interval)
		synctest.Wait()
		require.Empty(t, w.causes())
		require.NoError(t, g.Grow(t.Context(), 1))
		require.Equal(t, int64(26), g.Quota(), "what the disk has room for")
	})
}

func TestDiskAlarmFromPreviousRunClearsIfDiskHasSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{free: 500, alarms: []*kvdpb.Alarm{
			{Member: 7, Type: kvdpb.Alarm_NO_SPACE, Cause: kvdpb.Alarm_DISK},
			{Member: 8, Type: kvdpb.Alarm_CORRUPT, Cause: kvdpb.Alarm_CHECK},
		}}
		g := w.guard(0, 0)
		g.Start()
		defer g.Close()
		synctest.Wait()
		require.Equal(t, []kvdpb.Alarm_Cause{kvdpb.Alarm_CHECK}, w.causes(), "the disk has room now")
		require.ErrorIs(t, g.Change(), rpctypes.ErrGRPCCorrupt)
	})
}

func TestDiskReserveDefaultsToFivePercentUpTo1GiB(t *testing.T) {
	require.EqualValues(t, 50, New(Config{}).reserve(Disk{Total: 1000}))
	require.EqualValues(t, maxReserve, New(Config{}).reserve(Disk{Total: 1 << 40}))
	require.EqualValues(t, 7, New(Config{Reserve: 7}).reserve(Disk{Total: 1000}))
	require.EqualValues(t, 0, New(Config{Reserve: -1}).reserve(Disk{Total: 1000}))
	disks, err := Measure(t.TempDir())
	require.NoError(t, err)
	require.Len(t, disks, 1)
	require.Greater(t, disks[0].Total, disks[0].Free)
	_, err = Measure("/does/not/exist")
	require.Error(t, err)
}

func TestCompactedDataIsFreedBeforeQuotaAlarmIsRaised(t *testing.T) {
	w := &world{free: 500, size: 60, garbage: 60}
	g := w.guard(100, 0)
	g.cfg.FreeGarbage = g.cfg.Reclaim
	g.check()
	require.NoError(t, write(w, g, 30))
	require.Empty(t, w.causes())
	require.ErrorIs(t, write(w, g, 30), rpctypes.ErrGRPCNoSpace)
}

func TestDiskAlarmOfARemovedMemberIsCleared(t *testing.T) {
	alarm := func(member uint64, cause kvdpb.Alarm_Cause) *kvdpb.Alarm {
		return &kvdpb.Alarm{Member: member, Type: kvdpb.Alarm_NO_SPACE, Cause: cause}
	}
	present, quota := alarm(8, kvdpb.Alarm_DISK), alarm(9, kvdpb.Alarm_QUOTA)
	w := &world{free: 500, alarms: []*kvdpb.Alarm{present, alarm(9, kvdpb.Alarm_DISK), quota}}
	g := w.guard(0, 0)
	g.cfg.Removed = func(member uint64) bool { return member == 9 }
	g.check()
	require.Equal(t, []*kvdpb.Alarm{present, quota}, w.ActiveAlarms(), "as in etcd, a quota alarm stays until it is disarmed")
}
