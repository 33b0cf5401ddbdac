package fitness

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const fast, slow = 2 * time.Millisecond, 600 * time.Millisecond

// testDisk feeds a Disk one sample every half second.
type testDisk struct {
	Disk
	latency *timeutil.Histogram
	now     time.Time
}

func newTestDisk() *testDisk {
	return &testDisk{latency: timeutil.NewHistogram(time.Millisecond, 14), now: time.Now()}
}

// samples takes n samples with the same writes and reports whether the disk is slow afterwards.
func (d *testDisk) samples(n int, writes ...time.Duration) bool {
	for range n {
		for _, took := range writes {
			d.latency.Observe(took)
		}
		d.now = d.now.Add(500 * time.Millisecond)
		d.Observe(d.latency.Snapshot(), d.now)
	}
	isSlow, _ := d.State()
	return isSlow
}

func TestDiskCountsAsSlowAfterRepeatedSlowSyncsAndRecoversAfterFastOnes(t *testing.T) {
	d := newTestDisk()
	require.False(t, d.samples(100, fast, fast, fast, fast, slow), "outliers")
	require.False(t, d.samples(2, slow))
	require.False(t, d.samples(1, fast), "a hiccup")
	require.True(t, d.samples(3, slow))
	require.True(t, d.samples(100), "idleness is no recovery")
	require.True(t, d.samples(1, slow))
	require.True(t, d.samples(19, fast))
	require.False(t, d.samples(1, fast))

	d = newTestDisk()
	d.Election = 5 * time.Second
	require.False(t, d.samples(10, slow), "the election timeout allows for this disk")
}

func TestDiskThatIsSlowRepeatedlyTakesLongerToRecover(t *testing.T) {
	d := newTestDisk()
	secondsToRecover := func() int {
		require.True(t, d.samples(slowStreak, slow))
		seconds := 1
		for d.samples(2, fast) {
			seconds++
		}
		return seconds
	}
	for _, want := range []int{10, 20, 40, 80, 160, 300, 300} {
		require.Equal(t, want, secondsToRecover())
		require.False(t, d.samples(120, fast))
	}
	require.True(t, d.samples(slowStreak, slow))
	for range 5 {
		d.samples(90, fast)
		d.samples(1, slow)
		d.samples(30, fast)
	}
	require.False(t, d.samples(1, fast), "single slow syncs do not extend the probation")
	require.False(t, d.samples(1200, fast))
	require.Equal(t, 10, secondsToRecover(), "after ten minutes without a relapse")
}

// Whichever of three members owns a shard has a slow disk after 15 seconds.
func TestOwnershipSettlesIfTheOwnersDiskAlwaysBecomesSlow(t *testing.T) {
	disks := []*testDisk{newTestDisk(), newTestDisk(), newTestDisk()}
	owner, since, transfers := 0, 0, 0
	for second := range 3600 {
		for i, d := range disks {
			if i == owner && second-since >= 15 {
				d.samples(2, slow)
			} else {
				d.samples(2, fast)
			}
		}
		healthy := slices.IndexFunc(disks, func(d *testDisk) bool {
			isSlow, recent := d.State()
			return !isSlow && !recent
		})
		if impaired, _ := disks[owner].State(); impaired && healthy >= 0 {
			owner, since = healthy, second
			transfers++
		}
	}
	require.Positive(t, transfers)
	require.Less(t, transfers, 50, "with a fixed recovery time, there are over 200")
}

// The target would pass the shard on to a third member, whose first slow sync would send it back.
func TestOneSlowSyncDoesNotSendAShardToASlowMember(t *testing.T) {
	target := memberIn(Direct, slowStreak, nil)
	require.False(t, memberIn(Direct, 1, &target).AcceptsNow(t.Context(), 2))
	require.True(t, memberIn(Direct, slowStreak, &target).AcceptsNow(t.Context(), 2), "both are slow")
}

func TestMemberOnProbationKeepsItsShardsFromASlowMember(t *testing.T) {
	d := newTestDisk()
	for range 2 {
		d.samples(slowStreak, slow)
		d.samples(21, fast)
	}
	target := memberIn(Direct, slowStreak, nil)
	m := memberIn(Direct, 0, &target)
	m.cfg.Disk = &d.Disk
	require.True(t, m.Impaired())
	require.False(t, m.AcceptsNow(t.Context(), 2))
}

func TestNothingIsHandedToAMemberThatWaitsForItsDisk(t *testing.T) {
	for stall, want := range map[time.Duration]bool{fast: true, slow: false} {
		synctest.Test(t, func(t *testing.T) {
			target := memberIn(Direct, 0, nil)
			target.cfg.Stall = func() time.Duration { return stall }
			m := memberIn(Direct, slowStreak, &target)
			m.Relieves(2) // requests a report
			synctest.Wait()
			require.Equal(t, want, m.Relieves(2))
			require.Equal(t, want, m.Accepts(2))
		})
	}
}

// memberIn returns a member that has had the given link state and number of slow disk syncs for
// failoverTime. The member gets its peer's fitness reports from *other.
func memberIn(link Link, slowSyncs int, other **Member) *Member {
	disk := newTestDisk()
	disk.samples(slowSyncs, slow)
	m := New(Config{
		Disk: &disk.Disk, Link: func() Link { return link }, Relayed: func() []*kvdpb.RelayedLink { return nil }, Changed: func() {},
		Stall: func() time.Duration { return 0 }, Missing: func(context.Context) map[uint64]error { return nil },
		Request: func(ctx context.Context, _ uint64, _ *kvdpb.SectionsRequest) (*kvdpb.Sections, error) {
			if *other == nil {
				return nil, context.DeadlineExceeded
			}
			return &kvdpb.Sections{Fitness: (*other).Report(ctx)}, nil
		},
	})
	m.Observe(time.Now())
	m.Observe(time.Now().Add(failoverTime))
	return m
}

// No pair of member states makes a shard move back and forth, and a healthy member always takes
// over from an impaired one.
func TestShardOwnershipNeverMovesBackAndForthBetweenTwoMembers(t *testing.T) {
	type state struct {
		link      Link
		slowSyncs int
	}
	var states []state
	for _, link := range []Link{Direct, Relayed, Missing} {
		states = append(states, state{link, 0}, state{link, 1}, state{link, slowStreak})
	}
	synctest.Test(t, func(t *testing.T) {
		for _, from := range states {
			for _, to := range states {
				var a, b *Member
				a, b = memberIn(from.link, from.slowSyncs, &b), memberIn(to.link, to.slowSyncs, &a)
				require.False(t, a.Relieves(2) || b.Accepts(1), "without a report nothing moves")
				synctest.Wait()
				require.Equal(t, from.link != Direct || from.slowSyncs == slowStreak, a.Impaired(), "%+v", from)
				if a.Impaired() && a.Relieves(2) {
					require.False(t, b.Accepts(1) || b.Impaired() && b.Relieves(1), "from %+v to %+v and back", from, to)
				}
				if from.link == Missing && to.link == Relayed {
					require.True(t, a.Relieves(2), "a relayed link to the sequencer is better than none")
				}
				if to == (state{}) {
					require.True(t, a.Relieves(2) && a.Accepts(2), "%+v", from)
				}
			}
		}
	})
}

func TestImpairmentNamesOnlyTheActualCause(t *testing.T) {
	require.Empty(t, memberIn(Direct, 0, nil).Impairment())
	require.Equal(t, "has no contact with a leader", memberIn(Missing, 0, nil).Impairment())
	require.Equal(t, "reaches the leader only through another member", memberIn(Relayed, 0, nil).Impairment())
	m := memberIn(Direct, slowStreak, nil)
	require.Equal(t, "has a slow disk", m.Impairment())
	m.cfg.Disk.SetShortage(Shortage{PausedDir: "/data"})
	require.Equal(t, "has a full disk", m.Impairment())
	m.cfg.Disk.SetOutOfInodes("/data")
	require.Equal(t, "has no free inodes", m.Impairment())
}

func TestBriefFailoverDoesNotMakeAMemberUnhealthy(t *testing.T) {
	m := New(Config{Disk: &Disk{}, Link: func() Link { return Missing }})
	began := time.Now()
	m.Observe(began)
	m.Observe(began.Add(failoverTime / 2))
	require.False(t, m.Impaired())
}

func TestSilentMemberGetsNoShardsButKeepsItsLastReport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		target := memberIn(Direct, 0, nil)
		m := memberIn(Direct, 0, &target)
		require.Nil(t, m.Last(2, time.Hour))
		require.True(t, m.AcceptsNow(t.Context(), 2))
		target = nil
		require.True(t, m.Accepts(2), "the refresh has not failed yet")
		synctest.Wait()
		require.False(t, m.Accepts(2))
		require.NotNil(t, m.Last(2, time.Second))
		<-time.After(time.Second)
		require.Nil(t, m.Last(2, time.Second))
	})
}
