package peer

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// run simulates a process start on a data directory, and returns its Runs and incarnation.
func run(t *testing.T, dir string, chance uint64) (*Runs, uint64) {
	t.Helper()
	r, err := OpenRuns(filepath.Join(dir, "runs.json"))
	require.NoError(t, err)
	return r, r.Incarnation(chance)
}

func TestProcessStartsAreCountedPerDataDirectory(t *testing.T) {
	dir, other := t.TempDir(), t.TempDir()
	_, first := run(t, dir, 1<<62|7)
	require.Equal(t, uint64(1), runOf(first))
	require.Zero(t, first>>63)
	// The first process never contacted another member, so the next process reuses its run number.
	mine, first := run(t, dir, 8)
	require.Equal(t, uint64(1), runOf(first))
	require.NoError(t, mine.introduce())
	_, second := run(t, dir, 9)
	require.Equal(t, uint64(2), runOf(second))

	them, _ := run(t, other, 1)
	see := func(incarnation uint64) error {
		if err := them.check(1, incarnation); err != nil {
			return err
		}
		if them.remember(1, incarnation) {
			return them.store()
		}
		return nil
	}
	require.NoError(t, see(first))
	require.NoError(t, see(first))
	require.NoError(t, see(second))
	require.ErrorContains(t, see(first), "restored from an older image")
	require.Error(t, see(second^1), "a second process on a copy")
	require.NoError(t, see(12345), "of the first release")
	require.Error(t, see(first), "which changes nothing")
	them, _ = run(t, other, 2)
	require.Error(t, see(first), "nor does a restart")
	require.NoError(t, them.forget(1))
	require.NoError(t, see(first))

	require.NoError(t, mine.outlive("because"))
	again, err := OpenRuns(mine.path)
	require.ErrorIs(t, err, ErrOutlived)
	require.ErrorContains(t, err, "because")
	require.NoError(t, again.Renew())
	run(t, dir, 1)
}

// While a member is running, a second process on a copy of its directory is rejected. After it
// stops, it can restart, but not from an older copy.
func TestClonedOrOutdatedMemberIsRejected(t *testing.T) {
	n := newTestNet(t)
	began := func(id uint64, r *Runs, incarnation uint64, outlived func(error)) *Mesh {
		m := n.member(id, func(c *Config) { c.Runs, c.Incarnation, c.OnOutlived = r, incarnation, outlived })
		m.Handle(ChannelRaft, ignore)
		m.Handle(ChannelRequest, ignore)
		require.NoError(t, m.Start())
		return m
	}
	runs, incarnation := run(t, t.TempDir(), 1)
	a := began(1, runs, incarnation, nil)
	dir := t.TempDir()
	start := func(dir string, chance uint64) (*Mesh, chan error) {
		r, incarnation := run(t, dir, chance)
		outlived := make(chan error, 10)
		return began(2, r, incarnation, func(err error) { outlived <- err }), outlived
	}
	first, _ := start(dir, 1)
	connect(t, first, a, ChannelRaft)
	connect(t, first, a, ChannelRequest)

	image := t.TempDir()
	r, _ := run(t, image, 0)
	r.run = 1
	require.NoError(t, r.introduce())
	twin, outlived := start(image, 2)
	require.ErrorIs(t, twin.Send(1, ChannelRaft, nil), ErrNotConnected)
	require.ErrorContains(t, <-outlived, "another process is already running as member")
	twin.Close()
	require.False(t, a.Lost(2, ChannelRaft))
	_, err := OpenRuns(filepath.Join(image, "runs.json"))
	require.ErrorIs(t, err, ErrOutlived)

	first.Close()
	second, _ := start(dir, 3)
	connect(t, second, a, ChannelRaft)
	second.Close()
	older, outlived := start(t.TempDir(), 4)
	require.ErrorIs(t, older.Send(1, ChannelRaft, nil), ErrNotConnected)
	require.ErrorIs(t, <-outlived, ErrOutlived)
	// Member 1 also rejects the process with the outdated directory when member 1 is the side that
	// dials.
	require.ErrorIs(t, a.Send(2, ChannelRequest, nil), ErrNotConnected)
	eventually(t, "the answer is refused", func() bool {
		return slices.ContainsFunc(a.Peers(), func(s Status) bool {
			return s.Member == 2 && s.Err != nil && strings.Contains(s.Err.Error(), "seen in a later run")
		})
	})
}
