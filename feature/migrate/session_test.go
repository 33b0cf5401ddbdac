package migrate

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// laggingMember applies the placement state only at a barrier, before which it calls onBarrier.
type laggingMember struct {
	*fake
	view      *clusterstate.View
	onBarrier func()
}

func newLaggingMember(f *fake) (*laggingMember, *Standby) {
	m, s := &laggingMember{fake: f, view: f.View(), onBarrier: func() {}}, f.service()
	s.cfg.Placement = m
	return m, s
}

func (m *laggingMember) View() *clusterstate.View { return m.view }

func (m *laggingMember) Barrier(context.Context) error {
	m.onBarrier()
	m.view = m.fake.View()
	return nil
}

func beginSession(t *testing.T, s *Standby, feeder uint64) uint64 {
	now, err := s.Follow(t.Context(), &kvdpb.StandbyFollow{Source: 5, Feeder: feeder})
	require.NoError(t, err)
	return now.Standby.Session
}

func TestLaggingMemberAcceptsNewReplicationSession(t *testing.T) {
	f := newFake(t)
	_, lagging := newLaggingMember(f)
	for range 2 {
		_, err := lagging.Copy(t.Context(), &kvdpb.StandbyCopyRequest{Session: beginSession(t, f.service(), 1), Exact: 10})
		require.NoError(t, err)
	}
}

func TestConcurrentReplicationClientsEachGetTheirOwnSession(t *testing.T) {
	f := newFake(t)
	m, s := newLaggingMember(f)
	var other uint64
	m.onBarrier = func() { other = beginSession(t, f.service(), 2) }
	own := beginSession(t, s, 1)
	require.Less(t, own, other)
}

// When a cutover gives up, it begins a new replication session and then reopens the source cluster.
// A delayed Open request from the old session must then fail.
func TestCutoverFailsIfANewerReplicationSessionHasBegun(t *testing.T) {
	f := newFake(t)
	session := beginSession(t, f.service(), 1)
	_, lagging := newLaggingMember(f)
	beginSession(t, f.service(), 1)
	_, err := lagging.Open(t.Context(), &kvdpb.StandbyOpenRequest{Session: session, Revision: 1})
	require.ErrorContains(t, err, "another session has begun")
	require.NotNil(t, f.View().Standby())
}

func TestSessionProposesOnlyFieldsThatAllMembersKnow(t *testing.T) {
	req := &kvdpb.StandbyFollow{Source: 5, RecordsClaims: true}
	req.ProtoReflect().SetUnknown(append(protowire.AppendTag(nil, 999, protowire.VarintType), 1))
	f := newFake(t)
	_, err := f.service().Follow(t.Context(), req)
	require.ErrorContains(t, err, "upgrade the members")
	require.Nil(t, f.proposed.GetStandby())
}
