package clusterstate

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// historyState returns a cluster at compatibility level 3 whose sequencer has reserved the
// revisions below one million.
func historyState(t *testing.T) *State {
	t.Helper()
	s := servingState(t, 1)
	want(t, none, do(s, &kvdpb.ExtendWindow{Epoch: 1, End: 1_000_000}))
	want(t, none, do(s, &kvdpb.CompactHistory{Revision: 10}))
	want(t, invalid, do(s, &kvdpb.KeepHistory{Floor: 5}))
	require.EqualValues(t, 10, s.View(nil, 1).HistoryFloor(), "below level 3 both are one")
	want(t, none, do(s, &kvdpb.RaiseLevel{Level: uint32(version.Level3), Members: s.Everybody()}))
	return s
}

func floorOf(s *State) int64 { return s.View(nil, 1).HistoryFloor() }

func TestOldestRetainedRevisionNeverExceedsCompactRevision(t *testing.T) {
	s := historyState(t)
	want(t, none, do(s, &kvdpb.CompactHistory{Revision: 50}))
	require.EqualValues(t, 10, floorOf(s))
	want(t, none, do(s, &kvdpb.KeepHistory{Floor: 30}))
	want(t, none, do(s, &kvdpb.KeepHistory{Floor: 20}))
	require.EqualValues(t, 30, floorOf(s), "it never falls")
	want(t, none, do(s, &kvdpb.KeepHistory{Floor: 70}))
	require.EqualValues(t, 50, floorOf(s))
	require.NoError(t, s.Check())
}

func TestHistoryIsDroppedOnNoSpaceOrZeroRetention(t *testing.T) {
	full := &kvdpb.Alarm{Member: 1, Type: kvdpb.Alarm_NO_SPACE, Cause: kvdpb.Alarm_DISK}
	set := func(s *State, c *kvdpb.ClusterSettings) {
		want(t, none, s.Apply(&kvdpb.PlacementCommand{Epoch: s.Own.Epoch, Command: &kvdpb.PlacementCommand_SetClusterSettings{
			SetClusterSettings: &kvdpb.SetClusterSettings{Settings: c, Version: s.Elastic.settingsVersion}}}))
	}
	s := historyState(t)
	want(t, none, do(s, &kvdpb.CompactHistory{Revision: 50}))
	want(t, none, do(s, &kvdpb.RaiseAlarm{Alarm: full}))
	require.EqualValues(t, 50, floorOf(s), "no space")
	want(t, none, do(s, &kvdpb.CompactHistory{Revision: 60}))
	require.EqualValues(t, 60, floorOf(s), "still no space")
	want(t, none, do(s, &kvdpb.ClearAlarm{Alarm: full}))
	want(t, none, do(s, &kvdpb.CompactHistory{Revision: 70}))
	require.EqualValues(t, 60, floorOf(s))
	set(s, &kvdpb.ClusterSettings{HistorySeconds: proto.Uint32(0)})
	require.EqualValues(t, 70, floorOf(s), "nobody wants it")
	want(t, none, do(s, &kvdpb.CompactHistory{Revision: 80}))
	require.EqualValues(t, 80, floorOf(s))
	set(s, &kvdpb.ClusterSettings{})
	want(t, none, do(s, &kvdpb.CompactHistory{Revision: 90}))
	require.EqualValues(t, 80, floorOf(s))
}

// note records a revision's timestamp, given in Unix seconds.
func note(t *testing.T, s *State, revision, second int64) {
	t.Helper()
	want(t, none, do(s, &kvdpb.KeepHistory{Revision: revision, UnixMillis: second * 1000}))
}

func TestTimestampsCanBeLookedUpByRevisionAndByTime(t *testing.T) {
	s := historyState(t)
	times := func() Times { return s.View(nil, 1).Times() }
	require.Empty(t, s.View(nil, 1).At(5000, 5000))
	for _, m := range []struct{ revision, second int64 }{
		{20, 100}, {30, 101}, {30, 102}, {40, 110},
		{50, 109}, // a step back of less than two seconds is smoothed over
		{60, 105}, // the clock was set back
		{70, 115},
	} {
		note(t, s, m.revision, m.second)
	}
	at := func(second int64) (revisions []int64) {
		for _, m := range s.View(nil, 1).At(second*1000, 1_000_000) {
			revisions = append(revisions, m.Revision)
		}
		return revisions
	}
	require.Empty(t, at(99))
	require.Equal(t, []int64{20}, at(100))
	require.Equal(t, []int64{30}, at(104))
	require.Equal(t, []int64{30, 60}, at(107), "the time came twice")
	require.Equal(t, []int64{60}, at(110), "the clock was set back before that was over")
	require.Equal(t, []int64{70}, at(1000))
	for revision, second := range map[int64]int64{20: 100, 21: 101, 30: 101, 31: 110, 50: 110, 51: 105, 70: 115} {
		m, ok := times().Of(revision)
		require.True(t, ok)
		require.Equal(t, second*1000, m.UnixMillis, "revision %d", revision)
	}
	for _, unknown := range []int64{19, 71} {
		_, ok := times().Of(unknown)
		require.False(t, ok, "revision %d", unknown)
	}
	want(t, invalid, do(s, &kvdpb.KeepHistory{Revision: 1_000_000, UnixMillis: 1}))
}

// TestRevisionTimestampsStayCorrectAfterTrimmingAndReloading compares Times with a plain list, also
// after the history floor has risen and after the state was reloaded from records or a snapshot.
func TestRevisionTimestampsStayCorrectAfterTrimmingAndReloading(t *testing.T) {
	s, st := historyState(t), &memoryStorage{}
	seed := testutil.NewSeed(t)
	r := rand.New(rand.NewPCG(seed, 1))
	var list []PointInTime
	revision, millis := int64(10), int64(1_700_000_000_000)
	for i := range 3000 {
		revision += 1 + r.Int64N(200)
		millis += 1000 + r.Int64N(5000)
		want(t, none, do(s, &kvdpb.KeepHistory{Revision: revision, UnixMillis: millis}))
		list = append(list, PointInTime{revision, millis})
		if i == 2000 {
			want(t, none, do(s, &kvdpb.CompactHistory{Revision: list[1500].Revision}))
			want(t, none, do(s, &kvdpb.KeepHistory{Floor: list[1500].Revision}))
		}
		if r.IntN(50) == 0 {
			st.take(t, s)
		}
	}
	st.take(t, s)
	loaded, err := LoadState(st)
	require.NoError(t, err)
	sent, err := StateFromProto(proto.CloneOf(s.Proto()))
	require.NoError(t, err)
	for _, same := range []*State{s, loaded, sent} {
		got := slices.Collect(same.View(nil, 1).Times().All())
		require.Less(t, len(got), 1500+pointsInBlock+2)
		require.Equal(t, list[len(list)-len(got):], got)
		require.LessOrEqual(t, got[0].Revision, list[1500].Revision)
	}
	for range 200 {
		i := 1500 + r.IntN(1499)
		got := s.View(nil, 1).At(list[i].UnixMillis+r.Int64N(list[i+1].UnixMillis-list[i].UnixMillis), millis)
		require.Equal(t, list[i:i+1], got)
		m, ok := s.View(nil, 1).Times().Of(list[i].Revision + 1)
		require.True(t, ok)
		require.Equal(t, list[i+1], m)
	}
}

// memoryStorage keeps records in memory.
type memoryStorage struct {
	Storage
	records map[string][]byte
}

func (m *memoryStorage) take(t *testing.T, s *State) {
	t.Helper()
	changes, err := s.TakeChanges()
	require.NoError(t, err)
	if m.records == nil {
		m.records = map[string][]byte{}
	}
	for _, c := range changes {
		if c.Value == nil {
			delete(m.records, string(c.Name))
		} else {
			m.records[string(c.Name)] = c.Value
		}
	}
}

func (m *memoryStorage) Scan(fn func(name, value []byte) error) error {
	for _, name := range slices.Sorted(maps.Keys(m.records)) {
		if err := fn([]byte(name), m.records[name]); err != nil {
			return err
		}
	}
	return nil
}

// TestHistoryRetentionStaysWithinBoundsDespiteClockJumps simulates one write per second for two
// hours. Once per minute, it discards old history and checks how much history is retained.
func TestHistoryRetentionStaysWithinBoundsDespiteClockJumps(t *testing.T) {
	for name, tc := range map[string]struct {
		// jump is the number of seconds by which the clock jumps after 90 minutes.
		jump int64
		// least and most bound the retained history after the first hour, in seconds.
		least, most int64
	}{
		"steady clock":        {0, 3600, 3800},
		"clock set back":      {-86400, 3600, 3800},
		"clock set far ahead": {86400, 1700, 3800},
	} {
		t.Run(name, func(t *testing.T) {
			s := historyState(t)
			clock := int64(1_700_000_000)
			for second := int64(1); second <= 2*3600; second++ {
				clock++
				if second == 5400 {
					clock += tc.jump
				}
				note(t, s, 10+second, clock)
				if second%60 != 0 {
					continue
				}
				want(t, none, do(s, &kvdpb.CompactHistory{Revision: 10 + second}))
				v := s.View(nil, 1)
				next := v.NextFloor(time.Unix(clock, 0))
				require.GreaterOrEqual(t, next, v.HistoryFloor())
				want(t, none, do(s, &kvdpb.KeepHistory{Floor: next}))
				kept := 10 + second - floorOf(s)
				if second > 3600 {
					require.GreaterOrEqual(t, kept, tc.least, fmt.Sprint(second))
				}
				require.LessOrEqual(t, kept, tc.most, fmt.Sprint(second))
			}
		})
	}
}
