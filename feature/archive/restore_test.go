package archive

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive/storetest"
)

// TestRandomHistoriesAreRestoredByRevisionAndByTime stores random histories in overlapping files,
// as concurrent writers would, and restores them by revision and by time.
func TestRandomHistoriesAreRestoredByRevisionAndByTime(t *testing.T) {
	for seed := range uint64(8) {
		rng := rand.New(rand.NewPCG(seed, 1))
		m, line := newModel(), Timeline{Cluster: cluster}
		s := &storetest.Memory{}
		from := Place{Store: s}
		if seed%2 == 1 {
			m.to, from.Keys = newKeys(t)
		}
		for range 120 {
			m.write(rng)
		}
		last := m.revision()
		first := 2 + rng.Int64N(30)
		base := func(compressed bool, compact, revision int64) {
			if compressed {
				m.compressedBase(t, s, line, compact, revision)
			} else {
				m.base(t, s, line, compact, revision)
			}
		}
		base(seed&2 != 0, first-1, first)
		for writer := range uint32(2) {
			for from := first + 1; from <= last; {
				to := min(from+rng.Int64N(20), last)
				m.log(t, s, line, from, to, writer)
				from = to + 1
			}
		}
		second := first + rng.Int64N(last-first)
		base(seed&4 != 0, first, second)
		c := only(t, s)
		require.Equal(t, last, c.Newest())
		for range 5 {
			rev := first - 1 + rng.Int64N(last-first+2)
			prefix := []string{"", "/1/", "/nothing"}[rng.IntN(3)]
			out := filepath.Join(t.TempDir(), "out.db")
			wanted := Wanted{From: from, Catalog: c, Revision: rev, Prefix: []byte(prefix)}
			done, err := Restore(t.Context(), Restoring{Wanted: wanted, Output: out})
			require.NoError(t, err, "seed %d, revision %d", seed, rev)
			require.Equal(t, rev, done.Revision)
			requireState(t, m, rev, prefix, out)
			requirePast(t, m, wanted)
			if rev > first && rev < last {
				at, err := c.At(t.Context(), from, m.at(rev).Add(400*time.Millisecond))
				require.NoError(t, err)
				require.Equal(t, rev, at)
			}
		}
		v, err := Verify(t.Context(), from, c, t.TempDir())
		require.NoError(t, err)
		require.Equal(t, first, v.From)
		require.Equal(t, last, v.To)
		require.Equal(t, len(m.states[last]), v.Keys)
		require.Equal(t, 1, v.Hashes, "the second base is where the log leads")
	}
}

// newKeys generates a key pair for encrypting and decrypting a backup.
func newKeys(t *testing.T) (*backuptarget.Recipients, *backuptarget.Identities) {
	t.Helper()
	key, err := age.GenerateHybridIdentity()
	require.NoError(t, err)
	to, err := backuptarget.ParseRecipients(key.Recipient().String())
	require.NoError(t, err)
	path := filepath.Join(t.TempDir(), "key")
	require.NoError(t, os.WriteFile(path, []byte(key.String()), 0o600))
	keys, err := backuptarget.ReadIdentities([]string{path}, nil)
	require.NoError(t, err)
	return to, keys
}

// A missing or wrong private key gives a clear error. Merging files needs no key.
func TestEncryptedBackupNeedsPrivateKeyToReadButNotToMerge(t *testing.T) {
	rng := rand.New(rand.NewPCG(4, 1))
	m, line := newModel(), Timeline{Cluster: cluster}
	s := &storetest.Memory{}
	for range 60 {
		m.write(rng)
	}
	to, keys := newKeys(t)
	_, others := newKeys(t)
	m.log(t, s, line, 11, 20, 1) // written before encryption was enabled
	m.base(t, s, line, 1, 10)
	m.to = to
	m.log(t, s, line, 21, 40, 1)
	merged, err := Merge(t.Context(), s, line, only(t, s).Logs, 2)
	require.NoError(t, err)
	require.EqualValues(t, 11, merged.From)
	c := only(t, s)
	for _, test := range []struct {
		keys *backuptarget.Identities
		want error
	}{{nil, backuptarget.ErrNoKey}, {others, backuptarget.ErrOtherKey}, {keys, nil}} {
		_, err := Verify(t.Context(), Place{Store: s, Keys: test.keys}, c, t.TempDir())
		require.ErrorIs(t, err, test.want)
	}
	m.base(t, s, line, 1, 45)
	_, err = Restore(t.Context(),
		Restoring{Wanted: Wanted{From: Place{Store: s, Keys: others}, Catalog: only(t, s), Revision: 45}, Output: filepath.Join(t.TempDir(), "out.db")})
	require.ErrorIs(t, err, backuptarget.ErrOtherKey)
}

func TestRestoreAndVerifyReportRevisionsMissingFromBackup(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	m, line := newModel(), Timeline{Cluster: cluster}
	s := &storetest.Memory{}
	for range 60 {
		m.write(rng)
	}
	m.base(t, s, line, 1, 10)
	m.log(t, s, line, 11, 20, 1)
	m.log(t, s, line, 25, 40, 1)
	c := only(t, s)
	out := filepath.Join(t.TempDir(), "out.db")
	_, err := Restore(t.Context(), Restoring{Wanted: Wanted{From: Place{Store: s}, Catalog: c, Revision: 30}, Output: out})
	var gap *GapError
	require.ErrorAs(t, err, &gap)
	require.Equal(t, GapError{21, 24}, *gap)
	require.NoFileExists(t, out)
	require.EqualValues(t, 20, c.Newest())
	_, err = Restore(t.Context(), Restoring{Wanted: Wanted{From: Place{Store: s}, Catalog: c, Revision: 50}, Output: out})
	require.ErrorContains(t, err, "revisions 21 to 24 are missing")

	// The backup continues with a new base snapshot after the gap. The gap is still reported.
	m.base(t, s, line, 28, 30)
	c = only(t, s)
	require.EqualValues(t, 40, c.Newest())
	for _, rev := range []int64{5, 20, 28, 40} { // the second base has history from 28 on
		out := filepath.Join(t.TempDir(), "out.db")
		_, err := Restore(t.Context(), Restoring{Wanted: Wanted{From: Place{Store: s}, Catalog: c, Revision: rev}, Output: out})
		require.NoError(t, err, rev)
		requireState(t, m, rev, "", out)
	}
	_, err = Restore(t.Context(), Restoring{Wanted: Wanted{From: Place{Store: s}, Catalog: c, Revision: 25}, Output: out})
	require.ErrorAs(t, err, &gap)
	v, err := Verify(t.Context(), Place{Store: s}, c, t.TempDir())
	require.NoError(t, err)
	require.Equal(t, []GapError{{21, 30}}, v.Gaps)
	require.EqualValues(t, 30, v.From)
	require.EqualValues(t, 40, v.To)
}

// A log that lacks one of a revision's changes is detected, although all its checksums are valid.
func TestVerifyDetectsChangeMissingFromLogFile(t *testing.T) {
	rng := rand.New(rand.NewPCG(2, 1))
	m, line := newModel(), Timeline{Cluster: cluster}
	s := &storetest.Memory{}
	for range 60 {
		m.write(rng)
	}
	m.base(t, s, line, 1, 10)
	m.base(t, s, line, 1, 60)
	m.changes = append(m.changes[:40:40], m.changes[41:]...)
	m.log(t, s, line, 11, 60, 1)
	_, err := Verify(t.Context(), Place{Store: s}, only(t, s), t.TempDir())
	require.ErrorIs(t, err, ErrCorrupt)
}

func TestFindRevisionByTime(t *testing.T) {
	second := func(n int) time.Time { return time.Date(2026, 12, 1, 14, 0, n, 0, time.UTC) }
	moments := func() []PointInTime {
		return []PointInTime{{10, second(0)}, {20, second(51)}, {30, second(52)}, {40, second(300)}, {50, second(301)}, {60, second(295)}, {70, second(302)}}
	}
	for _, c := range []struct {
		at    int
		want  int64
		wrong string
	}{
		{at: 0, want: 10}, {at: 50, want: 10}, {at: 51, want: 20},
		{at: 52, want: 30}, // the last time before the gap
		{at: 100, wrong: "between revision 30 at 2026-12-01 14:00:52 UTC and revision 40 at 2026-12-01 14:05:00 UTC"}, // a gap
		{at: 300, wrong: "and also between"}, // the clock was set back
		{at: -5, wrong: "begins at 2026-12-01 14:00:00 UTC"},
		{at: 303, wrong: "ends at 2026-12-01 14:05:02 UTC, with revision 70"},
		{at: 302, want: 70},
	} {
		got, err := findRevision(moments(), second(c.at), func(after, to int64) bool { return after != 30 })
		if c.wrong != "" {
			require.ErrorContains(t, err, c.wrong, c.at)
			continue
		}
		require.NoError(t, err, c.at)
		require.Equal(t, c.want, got, c.at)
	}
}

// Merging the files of an hour into one file does not change what can be restored.
func TestMergingLogFilesKeepsRevisionsRestorable(t *testing.T) {
	rng := rand.New(rand.NewPCG(3, 1))
	m, line := newModel(), Timeline{Cluster: cluster}
	s := &storetest.Memory{}
	for range 300 {
		m.write(rng)
	}
	m.base(t, s, line, 1, 2)
	for from := int64(3); from <= 301; from += 5 {
		m.log(t, s, line, from, min(from+4, 301), 1)
	}
	c := only(t, s)
	require.Empty(t, c.Mergeable(m.began), "too young")
	groups := c.Mergeable(m.at(200))
	require.Len(t, groups, 1)
	merged, err := Merge(t.Context(), s, line, groups[0], 2)
	require.NoError(t, err)
	require.EqualValues(t, 3, merged.From)
	c = only(t, s)
	covered := c.Covered()
	require.Equal(t, groups[0], covered)
	for _, l := range covered {
		require.NoError(t, s.Remove(t.Context(), line.Prefix()+l.Name()))
	}
	c = only(t, s)
	require.Empty(t, c.Covered())
	require.Empty(t, c.Mergeable(m.at(200)))
	for _, rev := range []int64{5, 100, merged.To, merged.To + 1, 301} {
		out := filepath.Join(t.TempDir(), "out.db")
		_, err := Restore(t.Context(), Restoring{Wanted: Wanted{From: Place{Store: s}, Catalog: c, Revision: rev}, Output: out})
		require.NoError(t, err)
		requireState(t, m, rev, "", out)
		if rev < 301 {
			at, err := c.At(t.Context(), Place{Store: s}, m.at(rev).Add(time.Second/2))
			require.NoError(t, err)
			require.Equal(t, rev, at)
		}
	}
}

func december(n int) time.Time { return time.Date(2026, 12, n, 0, 0, 0, 0, time.UTC) }

// dailyCatalog returns a catalog with one base snapshot per day, and one log file with each day's
// changes.
func dailyCatalog(days int) *Catalog {
	c := &Catalog{}
	for n := 1; n <= days; n++ {
		c.Bases = append(c.Bases, Base{Revision: int64(100 * n), Time: december(n)})
		c.Logs = append(c.Logs, Log{From: int64(100*n + 1), To: int64(100*n + 100), Time: december(n + 1)})
	}
	return c
}

// Pruning keeps the files that the retention period needs, even if the clock is wrong.
func TestPruningKeepsFilesNeededForRetentionPeriod(t *testing.T) {
	c := dailyCatalog(10)
	require.Empty(t, c.Obsolete(december(1), 3))
	names := c.Obsolete(december(4).Add(time.Hour), 3)
	require.ElementsMatch(t, []string{c.Bases[0].Name(), c.Bases[1].Name(), c.Bases[2].Name(), c.Logs[0].Name(), c.Logs[1].Name()}, names,
		"from the base of the fourth on everything stays, and the file that leads to it")
	require.Len(t, c.Obsolete(december(4).AddDate(10, 0, 0), 3), 6+5, "three newer bases stay")
	require.Empty(t, c.Obsolete(december(4).AddDate(10, 0, 0), 10))
}

// Pruning keeps the older files that a restore needs in order to avoid a corrupt file. It does not
// keep a base snapshot whose following log file is corrupt.
func TestPruningKeepsOlderBackupFilesIfNewerOnesAreCorrupt(t *testing.T) {
	c := dailyCatalog(6)
	since := december(3).Add(time.Hour)
	is := func(bad string) func(string) bool { return func(name string) bool { return name == bad } }
	require.Equal(t, []string{c.Bases[0].Name()}, c.ObsoleteAvoiding(is(c.Bases[2].Name()), since, 1))
	require.Contains(t, c.ObsoleteAvoiding(is(c.Logs[2].Name()), since, 1), c.Bases[2].Name())
	require.Contains(t, c.ObsoleteAvoiding(is(c.Bases[0].Name()), since, 1), c.Bases[0].Name(), "corrupt files expire too")

	old := &Catalog{Bases: []Base{{Revision: 1, Time: december(3)}}}
	require.True(t, old.Superseded(c, since, 2))
	require.False(t, old.Superseded(c, since.AddDate(10, 0, 0), 3), "only three days have really passed")
}

// If several members start a backup at the same time, the backup has several restorable ranges. The
// revisions between them must not be reported as a gap.
func TestBackupStartedByTwoMembersAtOnceReportsNoGap(t *testing.T) {
	at := time.Unix(1000, 0)
	c := &Catalog{
		Bases: []Base{{Revision: 136, Time: at, Run: 1}, {Revision: 142, Time: at.Add(time.Second), Run: 2}},
		Logs:  []Log{{From: 140, To: 700, Time: at.Add(time.Hour), Run: 2}},
	}
	require.Len(t, c.Windows(), 2)
	require.Empty(t, c.Gaps())
	c.Bases[1].Time = at.Add(time.Minute)
	require.Equal(t, []GapError{{137, 142}}, c.Gaps())

	c.Bases = []Base{{Revision: 136, Time: at, Run: 1}, {Revision: 137, Time: at, Run: 3}, {Revision: 142, Time: at, Run: 2}}
	require.Empty(t, c.Gaps(), "three members")
	c.Bases[1].Run = 2
	require.Equal(t, []GapError{{138, 142}}, c.Gaps(), "a gap between two bases of one member")
}
