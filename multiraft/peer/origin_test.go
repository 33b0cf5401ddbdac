package peer

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/kvd-io/kvd/version"
)

func TestOnlyMembersOfOneIncarnationConnect(t *testing.T) {
	ours := origin{known: true, incarnation: 1, level: version.Level7}
	for name, c := range map[string]struct {
		theirs   origin
		rejected bool
	}{
		"the same incarnation":             {ours, false},
		"a member that has not caught up":  {origin{known: true, level: version.Level7}, false},
		"another incarnation":              {origin{known: true, incarnation: 2, level: version.Level7}, true},
		"a new cluster that has no ID yet": {origin{known: true}, true},
		"a cluster that was not upgraded":  {origin{known: true, level: version.Level6}, true},
	} {
		t.Run(name, func(t *testing.T) {
			n := newTestNet(t)
			start := func(id uint64, o origin) *Mesh {
				m := n.member(id, func(c *Config) { c.Origin = func() (uint64, version.Level) { return o.incarnation, o.level } })
				m.Handle(ChannelRaft, ignore)
				require.NoError(t, m.Start())
				return m
			}
			a, b := start(1, ours), start(2, c.theirs)
			for from, to := range map[*Mesh]*Mesh{a: b, b: a} {
				conn, err := from.bulk.conn(to.MemberID())
				require.NoError(t, err)
				err = conn.Invoke(testContext(t), "/no/method", &emptypb.Empty{}, &emptypb.Empty{})
				if c.rejected {
					require.ErrorContains(t, err, "cluster incarnation mismatch")
					require.True(t, refusal(t, from, to.MemberID()).ClusterMismatch())
				} else {
					require.Equal(t, codes.Unimplemented, status.Code(err))
					connect(t, from, to, ChannelRaft)
				}
			}
		})
	}
}

func TestRemovalDoesNotApplyToAnUnrelatedIncarnation(t *testing.T) {
	const current, forcedFrom, unrelated = 1, 2, 3
	m := newTestNet(t).member(1, func(c *Config) {
		c.Origin = func() (uint64, version.Level) { return current, version.Level7 }
		c.ForcedFrom = func(id uint64) bool { return id == forcedFrom }
		c.Allowed = func(uint64) error { return ErrRemoved }
	})
	for theirs, want := range map[origin]uint8{
		{}:                                   statusRemoved,
		{known: true, level: version.Level6}: statusRemoved,
		{known: true, level: version.Level7, incarnation: current}:    statusRemoved,
		{known: true, level: version.Level7, incarnation: forcedFrom}: statusRemoved,
		{known: true, level: version.Level7, incarnation: unrelated}:  statusCluster,
	} {
		got, reason := m.judge(hello{version: protocolVersion, cluster: m.cfg.ClusterID, from: 2, to: 1, level: version.Newest, origin: theirs})
		require.Equal(t, want, got, "%v: %s", theirs, reason)
	}
}

func TestOnlyListedMemberWithoutIncarnationIsToldThatItIsLate(t *testing.T) {
	const late, other = 2, 3
	m := newTestNet(t).member(1, func(c *Config) {
		c.Origin = func() (uint64, version.Level) { return 1, version.Oldest }
		c.Late = func(member uint64) bool { return member == late }
	})
	m.Handle(ChannelRaft, ignore)
	for name, c := range map[string]struct {
		from   uint64
		theirs origin
		want   uint8
	}{
		"late member":                   {late, origin{known: true, level: version.Level5}, statusLate},
		"after it has recorded a level": {late, origin{known: true, level: version.Oldest}, statusOK},
		"with another incarnation":      {late, origin{known: true, level: version.Oldest, incarnation: 2}, statusCluster},
		"member that is not listed":     {other, origin{known: true, level: version.Level5}, statusCluster},
	} {
		got, reason := m.judge(hello{version: protocolVersion, channel: ChannelRaft, cluster: m.cfg.ClusterID, from: c.from, to: 1,
			level: version.Newest, origin: c.theirs})
		require.Equal(t, c.want, got, "%s: %s", name, reason)
	}
}
