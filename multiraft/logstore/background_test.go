package logstore

import (
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/multiraft/lineage"
)

// slowLeader is the store of a leader in term 2 whose first three entries are synced and applied.
type slowLeader struct {
	*Store
	t     *testing.T
	disk  *vfs.MemFS
	table *lineage.Table
	// stall blocks the syncs of write-ahead logs while it is locked.
	stall     sync.RWMutex
	delivered chan uint64
}

func newSlowLeader(t *testing.T) *slowLeader {
	l := &slowLeader{t: t, disk: vfs.NewCrashableMem(), delivered: make(chan uint64, 2*maxHeldAcks)}
	l.Store, l.table = openWithLineage(t, errorfs.Wrap(l.disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if (op.Kind == errorfs.OpFileSync || op.Kind == errorfs.OpFileSyncData) && strings.HasSuffix(op.Path, ".log") {
			l.stall.RLock()
			defer l.stall.RUnlock()
		}
		return nil
	})))
	l.save(leaderUpdate(1, 3, func(u *raftpb.Update) { u.State = raftpb.State{Term: 2, Vote: 1, Commit: 3} }))
	return l
}

func leaderUpdate(first, last uint64, change func(*raftpb.Update)) raftpb.Update {
	u := raftpb.Update{ShardID: 1, ReplicaID: 1, EntriesToSave: entries(2, first, last), LastApplied: 3,
		Messages: []raftpb.Message{{Type: raftpb.Replicate}}}
	if change != nil {
		change(&u)
	}
	return u
}

func (l *slowLeader) save(updates ...raftpb.Update) {
	l.quickest.Store(int64(time.Second))
	require.NoError(l.t, l.SaveRaftState(updates, 1))
}

func (l *slowLeader) holds(index uint64) bool {
	ack := raftpb.Message{Type: raftpb.ReplicateResp, ShardID: 1, From: 2, To: 1, Term: 2, LogIndex: index}
	return l.HoldAck(&ack, func(m raftpb.Message) { l.delivered <- m.LogIndex })
}

// durable returns the last index that would survive a power loss now.
func (l *slowLeader) durable() uint64 {
	s := open(l.t, l.disk.CrashClone(vfs.CrashCloneCfg{}))
	defer func() { require.NoError(l.t, s.Close()) }()
	last, err := s.Last(1, 1)
	require.NoError(l.t, err)
	return last
}

func TestAcksFromFollowersAreDelayedUntilLeaderHasSyncedTheEntry(t *testing.T) {
	l := newSlowLeader(t)
	position := encoded(l.table)
	l.stall.Lock()
	l.save(leaderUpdate(4, 5, nil))
	require.False(t, l.holds(3))
	require.True(t, l.holds(5))
	require.EqualValues(t, 3, l.durable())
	require.Equal(t, position, encoded(l.table), "only a synced position is announced")
	l.stall.Unlock()

	require.EqualValues(t, 5, <-l.delivered)
	require.EqualValues(t, 5, l.durable())
	require.NotEqual(t, position, encoded(l.table))
	require.False(t, l.holds(5))
}

func TestNumberOfDelayedFollowerAcksIsLimited(t *testing.T) {
	l := newSlowLeader(t)
	l.stall.Lock()
	l.save(leaderUpdate(4, 4, nil))
	for range 2 * maxHeldAcks {
		require.True(t, l.holds(4))
	}
	l.stall.Unlock()
	l.syncer.running.Wait()
	require.Len(t, l.delivered, maxHeldAcks)
}

func TestOnlyNewEntriesOfALeaderMayBeSyncedInBackground(t *testing.T) {
	changeMembership := func(u *raftpb.Update) { u.EntriesToSave[0].Type = raftpb.ConfigChangeEntry }
	with := func(change func(*raftpb.Update)) func(*slowLeader) []raftpb.Update {
		return func(*slowLeader) []raftpb.Update { return []raftpb.Update{leaderUpdate(4, 5, change)} }
	}
	for name, prepare := range map[string]func(*slowLeader) []raftpb.Update{
		"follower":          with(func(u *raftpb.Update) { u.Messages[0].Type = raftpb.ReplicateResp }),
		"new term":          with(func(u *raftpb.Update) { u.State = raftpb.State{Term: 3, Vote: 1, Commit: 3} }),
		"sole voter":        with(func(u *raftpb.Update) { u.State = raftpb.State{Term: 2, Vote: 1, Commit: 5} }),
		"membership change": with(changeMembership),
		"unapplied membership change": func(l *slowLeader) []raftpb.Update {
			l.save(leaderUpdate(4, 4, changeMembership))
			return []raftpb.Update{leaderUpdate(5, 5, nil)}
		},
		"early acknowledgement": func(l *slowLeader) []raftpb.Update {
			require.False(t, l.holds(5))
			return []raftpb.Update{leaderUpdate(4, 5, nil)}
		},
		"another replica's vote": func(*slowLeader) []raftpb.Update {
			return []raftpb.Update{leaderUpdate(4, 5, nil), {ShardID: 2, ReplicaID: 1, State: raftpb.State{Term: 1, Vote: 2}}}
		},
	} {
		t.Run(name, func(t *testing.T) {
			l := newSlowLeader(t)
			updates := prepare(l)
			l.stall.Lock()
			saved := make(chan struct{})
			go func() {
				defer close(saved)
				l.save(updates...)
			}()
			require.Eventually(t, func() bool { return l.commits.Stalled() > 0 }, time.Minute, time.Millisecond)
			require.False(t, l.holds(5), "a synchronous write needs no withheld acknowledgements")
			select {
			case <-saved:
				t.Error("SaveRaftState has returned before the sync")
			default:
			}
			l.stall.Unlock()
			<-saved
			require.EqualValues(t, 5, l.durable())
		})
	}
}

// A worker sends heartbeats after each call of SaveRaftState, whether or not it has written.
func TestHungDiskStopsWorkersThatHaveNothingToWrite(t *testing.T) {
	l := newSlowLeader(t)
	l.syncer.running.Wait()
	l.quickest.Store(int64(time.Microsecond))
	l.stall.Lock()
	saved := make(chan error, 2)
	go func() { saved <- l.SaveRaftState([]raftpb.Update{leaderUpdate(4, 4, nil)}, 1) }()
	require.Eventually(t, func() bool { return l.Stands() >= maxSyncStall }, time.Minute, time.Millisecond)
	go func() { saved <- l.SaveRaftState(nil, 2) }()
	require.Eventually(t, func() bool {
		l.syncer.mu.Lock()
		defer l.syncer.mu.Unlock()
		return l.syncer.mu.active || len(saved) > 0
	}, time.Minute, time.Millisecond)
	returned := len(saved)
	l.stall.Unlock()
	require.Zero(t, returned)
	require.NoError(t, <-saved)
	require.NoError(t, <-saved)
}
