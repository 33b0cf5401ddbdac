package archive

import (
	"bytes"
	"math/rand/v2"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/feature/archive/storetest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Older releases wrote users and roles at the end of a log file, without a timestamp. A restore
// must still pick the right version.
func TestRestoreReadsAuthRecordsWithoutTimestampFromOldReleases(t *testing.T) {
	m, line, s := newModel(), Timeline{Cluster: cluster}, &storetest.Memory{}
	m.base(t, s, line, 1, 1)
	for i, l := range []Log{{From: 2, To: 5}, {From: 6, To: 5}, {From: 6, To: 9}} {
		w, err := NewWriter(&kvdpb.ArchiveHead{ClusterId: cluster, From: l.From}, nil)
		require.NoError(t, err)
		require.NoError(t, w.State(nil, &kvdpb.ArchiveAuth{Revision: uint64(10 + i)}, nil))
		content, err := w.Finish(l.To)
		require.NoError(t, err)
		l.Time = m.at(int64(10 * (i + 1)))
		require.NoError(t, s.Put(t.Context(), line.Prefix()+l.Name(), bytes.NewReader(content), int64(len(content))))
	}
	check := func() {
		for revision, want := range map[int64]uint64{2: 10, 5: 10, 6: 12, 9: 12} {
			out := filepath.Join(t.TempDir(), "out.db")
			_, err := Restore(t.Context(), Restoring{Wanted: Wanted{From: Place{Store: s}, Catalog: only(t, s), Revision: revision}, Output: out})
			require.NoError(t, err)
			r, err := etcdfile.Open(out)
			require.NoError(t, err)
			contents, err := r.Contents(t.Context())
			require.NoError(t, err)
			require.NoError(t, r.Close())
			require.Equal(t, want, contents.Auth.Revision, "revision %d", revision)
		}
	}
	check()
	_, err := Merge(t.Context(), s, line, only(t, s).Mergeable(m.at(100))[0], 7)
	require.NoError(t, err)
	check()
}

func TestResolveRejectsMissingOrAmbiguousRestorePoint(t *testing.T) {
	m, s, rng := newModel(), &storetest.Memory{}, rand.New(rand.NewPCG(1, 1))
	for range 60 {
		m.write(rng)
	}
	old, newer := Timeline{cluster, 0}, Timeline{cluster, 1}
	m.base(t, s, old, 1, 10)
	m.log(t, s, old, 11, 35, 1)
	m.base(t, s, newer, 1, 30)
	m.log(t, s, newer, 31, 40, 1)
	m.log(t, s, newer, 45, 50, 1)
	lines, err := Timelines(t.Context(), s)
	require.NoError(t, err)
	resolve := func(p Point) (Wanted, error) {
		return Resolve(t.Context(), Place{Store: s}, []*Catalog{lines[1], lines[0]}, p)
	}
	for p, want := range map[Point]Timeline{{Revision: 20}: old, {Revision: 38}: newer, {Time: m.at(20)}: old} {
		w, err := resolve(p)
		require.NoError(t, err)
		require.Equal(t, want, w.Catalog.Timeline)
	}
	for p, want := range map[Point]string{
		{}: "revisions 41 to 44 are missing", {Revision: 33}: "several timelines", {Time: m.at(33)}: "several timelines",
		{Revision: 55}: "no timeline covers", {Time: m.at(47)}: "are missing", {Time: m.began.Add(-time.Hour)}: "no timeline covers",
	} {
		_, err := resolve(p)
		require.ErrorContains(t, err, want, "%v", p)
	}
}

// A lease change that the backup writer observes just after the restore point may have happened
// long before it.
func TestLeaseChangeRecordedLateMayPrecedeRestorePoint(t *testing.T) {
	o := newObservations(Base{Revision: 1}, 5, time.UnixMilli(20_000))
	o.head = &kvdpb.ArchiveHead{From: 6}
	require.True(t, o.mayPrecede(&kvdpb.ArchiveObserved{AtMs: 20_500, First: true}))
	require.True(t, o.mayPrecede(&kvdpb.ArchiveObserved{AtMs: 20_500, SinceMs: 13_000}))
	require.False(t, o.mayPrecede(&kvdpb.ArchiveObserved{AtMs: 20_500, SinceMs: 19_400}))
}
