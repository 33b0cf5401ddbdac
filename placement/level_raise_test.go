package placement

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

func TestNextLevelReportsWhyCompatibilityLevelCannotRise(t *testing.T) {
	on, off := true, false
	knows := func(name string, newest version.Level) MemberLevel {
		return MemberLevel{Member: &kvdpb.Member{Id: 0xa, Name: name}, Newest: newest}
	}
	silent := knows("m2", 0)
	silent.Err = errors.New("no answer")
	missing := knows("m3", 0)
	missing.Err = errNeverJoined
	for _, c := range []struct {
		name    string
		level   version.Level
		limit   version.Level
		raise   *bool
		members []MemberLevel
		next    version.Level
		why     string
	}{
		{"all know it", 0, 1, nil, []MemberLevel{knows("m1", 1), knows("m2", 3)}, 1, ""},
		{"as far as all know", 0, 5, &on, []MemberLevel{knows("m1", 4), knows("m2", 3)}, 3, ""},
		{"nothing is above", 1, 1, &off, []MemberLevel{knows("m1", 0)}, 1, ""},
		{"an older member", 0, 1, nil, []MemberLevel{knows("m1", 1), knows("m2", 0)}, 0, "member m2 runs an older kvd"},
		{"a silent one", 1, 2, nil, []MemberLevel{silent, knows("m1", 2)}, 1, "member m2 does not answer"},
		{"an initial member is missing", 0, 5, nil, []MemberLevel{missing, knows("m1", 4)}, 4, ""},
		{"a missing and an older member", 0, 5, nil, []MemberLevel{missing, knows("m1", 0)}, 0, "member m1 runs an older kvd"},
		{"one without a first start", 0, 1, nil, []MemberLevel{knows("", 0)}, 0, "member a was never started"},
		{"the setting", 0, 1, &off, []MemberLevel{knows("m1", 1)}, 0, "the setting raise-level is off"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := servingState(t, 1)
			want(t, none, do(s, &kvdpb.RaiseLevel{Level: uint32(c.level), Members: s.Everybody()}))
			v := s.View(nil, 1)
			v.Settings = &kvdpb.ClusterSettings{RaiseLevel: c.raise}
			next, why := nextLevel(v, c.limit, c.members)
			require.Equal(t, c.next, next)
			require.Equal(t, c.why, why)
		})
	}
}

// The cluster stays at its compatibility level, and no data directory records a higher level, until
// all members run the new release and the setting raise-level is on.
func TestCompatibilityLevelRisesOnceAllMembersSupportIt(t *testing.T) {
	bubble(t, 3, func(t *testing.T, c *cluster, ctx context.Context) {
		c.raiseTo = version.Newest
		c.mu.Lock()
		c.mu.old[3] = true
		c.mu.Unlock()
		for id := range c.disks {
			c.kill(id)
			c.boot(id)
		}
		c.log.lead(1)
		c.current(ctx, 2)
		set := func(name, value string) {
			t.Helper()
			v := c.node(2).View()
			next, _, err := clusterstate.ChangeSetting(v.Settings, name, value, false)
			require.NoError(t, err)
			_, err = c.node(2).Update(ctx, &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_SetClusterSettings{
				SetClusterSettings: &kvdpb.SetClusterSettings{Settings: next, Version: v.SettingsVersion}}})
			require.NoError(t, err)
		}
		stays := func(why string) {
			t.Helper()
			time.Sleep(3 * raiseEvery)
			synctest.Wait()
			l := c.node(2).Levels(ctx)
			require.Equal(t, why, l.HeldBack)
			require.Equal(t, version.Oldest, l.Level)
			for id := range c.disks {
				require.Equal(t, version.Oldest, c.recordedLevel(id))
			}
		}
		stays("member m3 runs an older kvd")
		set("raise-level", "off")
		c.mu.Lock()
		c.mu.old[3] = false
		c.mu.Unlock()
		stays("the setting raise-level is off")
		c.kill(3)
		set("raise-level", "on")
		stays("member m3 does not answer")
		c.boot(3)
		time.Sleep(3 * raiseEvery)
		synctest.Wait()
		for id := range c.disks {
			require.Equal(t, version.Newest, c.node(id).View().Level())
			require.Equal(t, version.Newest, c.recordedLevel(id))
		}
		l := c.node(3).Levels(ctx)
		require.Equal(t, version.Newest, l.Next)
		require.Empty(t, l.HeldBack)
		require.Len(t, l.Members, 3)
	})
}

// An initial member of the previous release holds the level back if it starts a little late, or has
// joined before. A member that never starts does not.
func TestOnlyMemberThatNeverJoinedIsLeftOutOfLevelRise(t *testing.T) {
	for name, tc := range map[string]struct {
		joined, late bool
		want         version.Level
	}{
		"never starts": {want: version.Newest},
		"starts late":  {late: true, want: version.Oldest},
		"has stopped":  {joined: true, want: version.Oldest},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, 3, func(t *testing.T, c *cluster, ctx context.Context) {
				c.mu.Lock()
				c.mu.old[3] = true
				c.mu.Unlock()
				c.restartAt(version.Level0, tc.joined, 1, 2)
				c.log.lead(1)
				if tc.late {
					<-time.After(lateMemberTimeout / 2)
					c.boot(3)
				}
				require.NoError(t, c.node(2).AwaitOldest(ctx))
				require.Equal(t, tc.want, c.node(2).View().Level())
				require.Equal(t, tc.want, c.recordedLevel(2))
				require.Equal(t, tc.joined, len(c.lateMembers(2)) > 0)
			})
		})
	}
}

// If a data directory records an older compatibility level, for example after a restore from a disk
// image, the new level is recorded there before any data of that level is written.
func TestCompatibilityLevelIsRecordedOnDiskBeforeStateThatRequiresIt(t *testing.T) {
	disk := newMemStorage()
	m := NewMachine(disk.open, func(*clusterstate.View) {})
	marked, broken := version.Level0, errors.New("disk is full")
	m.markDir = func(l version.Level) error {
		require.NotEqual(t, uint64(2), disk.AppliedIndex(), "nothing is written yet")
		marked = l
		return broken
	}
	_, err := m.Open(nil)
	require.NoError(t, err)
	own := &kvdpb.Claim{Member: 1, Replica: 1, Incarnation: 1}
	entry := func(i uint64, c *kvdpb.PlacementCommand) []multiraft.Entry {
		b, err := proto.Marshal(c)
		require.NoError(t, err)
		return []multiraft.Entry{{Index: i, Cmd: b}}
	}
	require.NoError(t, m.Apply(entry(1, clusterstate.Command(testInit(t, 1)))))
	require.NoError(t, m.Apply(entry(1, clusterstate.Command(own))))
	require.NoError(t, m.Apply(entry(1, clusterstate.Command(&kvdpb.PlacementServing{Epoch: 1, WindowEnd: 100}))))
	raise := clusterstate.Command(&kvdpb.RaiseLevel{Level: 1, Members: []uint64{1}})
	raise.Epoch = 1
	require.ErrorIs(t, m.Apply(entry(2, raise)), broken)
	require.Equal(t, version.Level1, marked)
	require.EqualValues(t, 1, disk.AppliedIndex())
}
