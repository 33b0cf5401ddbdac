package archiver

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/storetest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// diskCopy returns a stopped copy of the cluster that keeps its backup for one day.
func (m *month) diskCopy(incarnation uint64) *month {
	c := &month{t: m.t, rng: m.rng, root: m.root, storage: m.storage, world: newWorld(m.t.TempDir(), m.root, 1)}
	c.states, c.events, c.pointsInTime = slices.Clone(m.states), slices.Clone(m.events), slices.Clone(m.pointsInTime)
	c.note(&c.noted, m.note(&m.noted, &kvdpb.NoteBackup{}))
	c.incarnation.Store(incarnation)
	return c
}

func (m *month) stopMembers() {
	m.crash(2)
	m.crash(1)
}

func TestCopiesWriteSeparateTimelines(t *testing.T) {
	for name, incarnations := range map[string][]uint64{"forced": {2}, "not forced": {1}, "two at once": {2, 3}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				all := []*month{newMonth(t, 0)}
				for _, id := range incarnations {
					c := all[0].diskCopy(id)
					all = append(all, c)
					c.start(1)
					defer c.crash(1)
				}
				time.Sleep(settled)
				for i, m := range all {
					m.change(func(s *state) { m.write(s, "owner", strings.Repeat("x", i+1), 0) })
				}
				time.Sleep(2 * time.Hour)
				for _, m := range all {
					require.Contains(t, m.report().Problem, "ran at the same time")
					lines, err := archive.TimelinesNamed(t.Context(), m.storage, m.report().Line)
					require.NoError(t, err)
					m.requireRestores(lines, archive.Point{}, m.now())
				}
			})
		})
	}
}

func TestCopyAndOriginalKeepEachOthersFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMonth(t, 0)
		staging := m.diskCopy(2)
		staging.startMembers()
		time.Sleep(time.Hour)
		m.stopMembers()
		files := catalogs(t, m.storage)[0].Files()
		time.Sleep(3 * day)
		staging.stopMembers()
		lines := catalogs(t, m.storage)
		require.Equal(t, files, lines[0].Files())

		require.NoError(t, m.storage.Put(t.Context(), archive.NewTimelineTree(lines).Preference(lines[0]), strings.NewReader(""), 0))
		m.settings = staging.settings
		m.startMembers()
		time.Sleep(3 * day)
		require.Empty(t, m.report().Problem)
		require.Equal(t, lines[1].Files(), catalogs(t, m.storage)[1].Files())
	})
}

func TestClusterThatIsForcedAtEveryStartKeepsItsBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMonth(t, 0)
		for i := range uint64(8) {
			m.stopMembers()
			m = m.diskCopy(2 + i)
			m.startMembers()
			time.Sleep(day / 2)
			require.Empty(t, m.report().Problem)
			require.Positive(t, m.report().BaseRevision)
		}
		lines := catalogs(t, m.storage)
		require.Len(t, lines, 4, "timelines expire one day after the retention period")
		require.Same(t, lines[2], archive.NewTimelineTree(lines).Resumed(lines[3]))
	})
}

// A release below level 5 has named its timeline after the cluster ID. It has recorded neither that
// ID nor the timeline, and has stored no marker.
func TestBackupOfEarlierReleaseContinuesInItsTimeline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, s := newFake(t), &storetest.Memory{}
		run(t, f, s, func(*Archiver) {
			f.write(5)
			time.Sleep(10 * time.Second)
		})
		old := catalogs(t, s)[0]
		require.NoError(t, s.Remove(t.Context(), old.Timeline.Prefix()+old.Markers[0]))
		f.recorded = &kvdpb.NoteBackup{}
		run(t, f, s, func(a *Archiver) {
			f.write(5)
			time.Sleep(10 * time.Second)
			require.Empty(t, a.Describe().Problem+a.Describe().Error)
		})
		lines := catalogs(t, s)
		require.Len(t, lines, 1)
		require.Equal(t, old.Bases, lines[0].Bases)
		require.Len(t, lines[0].Markers, 1)
		require.EqualValues(t, 7, f.recorded.Id, "the tenants' backups need the ID")
		requireValue(t, s, lines[0], 11, "a11")
	})
}
