package peer

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/multiraft/lineage"
)

// lineageAt returns the [lineage.Table] of a member whose process has started at the given log
// position.
func lineageAt(member, position uint64) *lineage.Table {
	table := lineage.New(member, func(uint64) bool { return false })
	table.Begin(position)
	return table
}

func TestMemberStopsIfItsLogWasRolledBackRegardlessOfWhoDials(t *testing.T) {
	n, delivered := newTestNet(t), make(chan uint64, 1)
	start := func(id, number, chance uint64, table *lineage.Table) (*Mesh, chan error) {
		runs, _ := run(t, t.TempDir(), 0)
		runs.run = number
		stopped := make(chan error, 1000)
		m := n.member(id, func(c *Config) {
			c.Runs, c.Incarnation, c.Lineage, c.OnOutlived = runs, runs.Incarnation(chance), table, func(err error) { stopped <- err }
		})
		m.Handle(ChannelRaft, func(from uint64, _ []byte) { delivered <- from })
		require.NoError(t, m.Start())
		return m, stopped
	}
	send := func(from, to *Mesh) {
		connect(t, from, to, ChannelRaft)
		require.NoError(t, from.Send(to.MemberID(), ChannelRaft, nil))
		require.Equal(t, from.MemberID(), <-delivered)
	}
	witness, witnessStopped := start(1, 1, 0, lineageAt(1, 1))
	original, _ := start(2, 1, 0, lineageAt(2, 1))
	send(original, witness)
	original.Lineage().Synced(10)
	send(original, witness)
	original.Close()

	for _, dials := range []bool{true, false} {
		restored, stopped := start(2, 2, 1, lineageAt(2, 10))
		from, to := witness, restored
		if dials {
			from, to = to, from
		}
		_ = from.Send(to.MemberID(), ChannelRaft, nil)
		require.ErrorContains(t, <-stopped, "member 2 was restored")
		restored.Close()
		_, err := OpenRuns(restored.cfg.Runs.path)
		require.ErrorIs(t, err, ErrOutlived)
	}

	// The member's up-to-date data directory is still accepted, although it starts with the same
	// run number as the rejected copy.
	newest, _ := start(2, 2, 2, lineageAt(2, 11))
	send(newest, witness)
	olderRelease, _ := start(3, 1, 0, nil)
	send(olderRelease, witness)
	send(witness, olderRelease)
	require.Empty(t, witnessStopped)
}
