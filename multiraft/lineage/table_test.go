package lineage

import (
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// disk is a member's durable state. A copy of it is a volume snapshot.
type disk struct {
	table    []byte
	position uint64
}

type member struct {
	*Table
	disk disk
}

func noneRemoved(uint64) bool { return false }

func start(t require.TestingT, id uint64, d disk) *member {
	m := &member{Table: New(id, noneRemoved), disk: d}
	require.NoError(t, m.Load(d.table))
	m.Begin(d.position + 1)
	m.write()
	return m
}

func (m *member) whole() []byte {
	b, _ := m.AppendChanges(nil, 0)
	return b
}

func (m *member) write() {
	m.disk = disk{table: m.whole(), position: m.disk.position + 1}
	m.Synced(m.disk.position)
}

func (m *member) hear(from *member) error { return m.Merge(from.self, from.whole()) }

// replicate commits an entry. The followers hear only from the leader.
func replicate(t *testing.T, leader *member, followers ...*member) {
	for range 2 {
		leader.write()
		for _, f := range followers {
			require.NoError(t, f.hear(leader))
			f.write()
			require.NoError(t, leader.hear(f))
		}
	}
}

func startThree(t *testing.T) (a, b, c *member) {
	a, b, c = start(t, 1, disk{}), start(t, 2, disk{}), start(t, 3, disk{})
	for _, m := range []*member{a, b, c} {
		m.Joined()
	}
	replicate(t, c, a, b)
	return a, b, c
}

func TestMemberRestoredFromOlderImageStops(t *testing.T) {
	a, b, c := startThree(t)
	image := a.disk
	replicate(t, c, a, b)
	a, b = start(t, 1, image), start(t, 2, b.disk)
	for range 10 {
		a = start(t, 1, a.disk) // restarting the restored member does not hide the rollback
	}
	for _, newer := range []*member{b, c} {
		before := newer.whole()
		require.Equal(t, &Conflict{Member: 1, Stop: true}, a.hear(newer))
		require.Equal(t, &Conflict{Member: 1}, newer.hear(a))
		require.Equal(t, before, newer.whole())
	}
}

func TestMemberWithNewerDataStopsIfQuorumAlreadyUsesRolledBackLog(t *testing.T) {
	a, b, c := startThree(t)
	image := a.disk
	replicate(t, c, a)
	a, b, c = start(t, 1, image), start(t, 2, b.disk), start(t, 3, c.disk)
	a.Joined()
	replicate(t, a, b)
	// Member 2 has lost nothing itself, but has followed member 1.
	for _, m := range []*member{a, b, start(t, 1, a.disk), start(t, 2, b.disk)} {
		require.Equal(t, &Conflict{Member: 1, Stop: true, Superseded: true}, c.hear(m))
		require.Equal(t, &Conflict{Member: 1}, m.hear(c))
	}
}

func TestServingMemberKeepsRunningWhenPeerStartsWithConflictingLog(t *testing.T) {
	a, b, c := startThree(t)
	image := a.disk
	replicate(t, c, a, b)
	a = start(t, 1, image)
	a.Joined()
	a.write()
	require.Equal(t, &Conflict{Member: 1, Superseded: true}, c.hear(start(t, 1, a.disk)))
}

func TestSecondProcessStartedFromCopyOfSameDiskMustStop(t *testing.T) {
	a, b, _ := startThree(t)
	require.NoError(t, b.hear(start(t, 1, a.disk)))
	second := start(t, 1, a.disk)
	require.Equal(t, &Conflict{Member: 1, Stop: true}, second.hear(b))
	require.Equal(t, &Conflict{Member: 1}, b.hear(second))
}

func TestProcessResumedFromOldMemorySnapshotMustStop(t *testing.T) {
	a, b, _ := startThree(t)
	resumed := &member{Table: New(1, noneRemoved)}
	require.NoError(t, resumed.Load(a.whole()))
	replicate(t, a, b)
	require.Equal(t, &Conflict{Member: 1, Stop: true}, resumed.hear(b))
}

func TestCrashesAndDelayedMessagesAreNeverReportedAsRollback(t *testing.T) {
	type connection struct {
		sent   uint64
		frames [][]byte
	}
	rapid.Check(t, func(t *rapid.T) {
		all := []*member{start(t, 0, disk{}), start(t, 1, disk{}), start(t, 2, disk{})}
		connections := map[[2]*member]connection{}
		pick := func() *member { return all[rapid.IntRange(0, len(all)-1).Draw(t, "member")] }
		t.Repeat(map[string]func(*rapid.T){
			"write": func(*rapid.T) { pick().write() },
			"join":  func(*rapid.T) { pick().Joined() },
			"crash": func(t *rapid.T) {
				id := pick().self
				for range rapid.SampledFrom([]int{1, 1, 1, maxRuns / 2}).Draw(t, "times") {
					all[id] = start(t, id, all[id].disk)
				}
			},
			"send": func(t *rapid.T) {
				ends := [2]*member{pick(), pick()}
				frame, sent := ends[0].AppendChanges(nil, connections[ends].sent)
				frames := append(connections[ends].frames, frame)
				for ; len(frames) > 0 && rapid.Bool().Draw(t, "deliver"); frames = frames[1:] {
					require.NoError(t, ends[1].Merge(ends[0].self, frames[0]))
				}
				connections[ends] = connection{sent, frames}
			},
		})
		require.NoError(t, pick().hear(pick()))
	})
}

func TestRemovedMembersAreDroppedFromLineageTable(t *testing.T) {
	a, _, c := startThree(t)
	a.removed = func(member uint64) bool { return member == 2 }
	a.Joined()
	require.NoError(t, a.hear(c))
	require.Len(t, a.whole(), 2*(headerBytes+runBytes))
}

func TestMergeRejectsMalformedLineageTables(t *testing.T) {
	good := appendHistory(nil, history{member: 2, synced: 9, runs: []run{{start: 1}, {start: 5}}})
	bad := [][]byte{
		appendHistory(nil, history{member: 2}),
		appendHistory(nil, history{member: 2, synced: 1, runs: []run{{start: 2}}}),
		appendHistory(nil, history{member: 2, synced: 9, runs: []run{{start: 5}, {start: 5}}}),
	}
	for n := 1; n < len(good); n++ {
		bad = append(bad, good[:n])
	}
	for _, b := range bad {
		require.ErrorIs(t, New(1, noneRemoved).Merge(2, b), errMalformed)
	}
}

func TestEncodingAndMergingTableChangesDoesNotAllocate(t *testing.T) {
	a, b, _ := startThree(t)
	buf, version := a.AppendChanges(nil, 0)
	require.Zero(t, testing.AllocsPerRun(100, func() {
		a.disk.position++
		a.Synced(a.disk.position)
		buf, version = a.AppendChanges(buf[:0], version)
		require.NoError(t, b.Merge(1, buf))
	}))
	require.Len(t, buf, headerBytes+runBytes)
}

func TestLaggingMemberDetectsRollbackWithHelpOfThirdMember(t *testing.T) {
	a, lagging, c := startThree(t)
	replicate(t, c, a)
	image := a.disk
	replicate(t, c, a)
	require.Empty(t, lagging.Witnesses(1, a.whole()), "it knows the run")

	restored := start(t, 1, image)
	require.Equal(t, []uint64{3}, lagging.Witnesses(1, restored.whole()))
	require.Empty(t, c.Witnesses(1, restored.whole()), "the conflict is evident")
	for _, witness := range []*member{c, start(t, 3, c.disk)} {
		require.Equal(t, &Conflict{Member: 1}, Refutes(3, witness.whole(), 1, restored.whole()))
		require.Nil(t, Refutes(1, restored.whole(), 3, witness.whole()))
	}

	restarted := start(t, 1, a.disk)
	sent := restarted.whole()
	replicate(t, c, restarted)
	require.Nil(t, Refutes(3, c.whole(), 1, sent))
	restarted.Joined()
	require.Empty(t, lagging.Witnesses(1, restarted.whole()))
}
