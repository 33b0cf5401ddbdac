package integrity

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// fakePlacement is a replica of the placement group that remembers checksums by raft index.
type fakePlacement struct {
	members []*kvdpb.Member
	indexes []uint64
	states  map[uint64]uint64
}

func (*fakePlacement) Serving() bool              { return true }
func (p *fakePlacement) Members() []*kvdpb.Member { return p.members }
func (p *fakePlacement) StateIndexes() []uint64   { return p.indexes }

func (p *fakePlacement) StateHash(indexes []uint64) (index, hash uint64, err error) {
	for _, i := range p.indexes {
		if slices.Contains(indexes, i) {
			index = i
		}
	}
	return index, p.states[index], nil
}

// fakeAlarms records the alarms that were raised.
type fakeAlarms struct{ active []*kvdpb.Alarm }

func (a *fakeAlarms) ActiveAlarms() []*kvdpb.Alarm { return a.active }

func (a *fakeAlarms) RaiseAlarm(_ context.Context, alarm *kvdpb.Alarm) error {
	a.active = append(a.active, alarm)
	return nil
}

// stateConn calls another member's checker, which must also reject an unknown hash scheme.
func stateConn(to *server) testutil.ConnFunc {
	return func(ctx context.Context, req any) (proto.Message, error) {
		call := req.(*kvdpb.StateCall)
		if _, err := to.State(ctx, &kvdpb.StateCall{Indexes: call.Indexes, Scheme: call.Scheme + 1}); err == nil {
			return nil, errors.New("an unknown scheme was accepted")
		}
		return to.State(ctx, call)
	}
}

// Placement replicas are compared at an index that all of them still have. Members that do not
// respond are skipped.
func TestDivergedPlacementReplicaRaisesCorruptAlarm(t *testing.T) {
	var members []*kvdpb.Member
	for id := range uint64(4) {
		members = append(members, &kvdpb.Member{Id: id + 1})
	}
	same := map[uint64]uint64{7: 70, 8: 80, 9: 90}
	for _, c := range []struct {
		name string
		// others are members 2, 3 and 4.
		others   [3]*fakePlacement
		compared uint64
		diverged []uint64
	}{
		{"all the same, none in step", [3]*fakePlacement{{indexes: []uint64{8, 9}, states: same},
			{indexes: []uint64{7, 8}, states: same}, {indexes: []uint64{8, 9, 10}, states: same}}, 1, nil},
		{"one differs", [3]*fakePlacement{{indexes: []uint64{8, 9}, states: same},
			{indexes: []uint64{7, 8}, states: map[uint64]uint64{7: 70, 8: 81}}, {indexes: []uint64{8}, states: same}}, 2, []uint64{3}},
		{"this one differs", [3]*fakePlacement{{indexes: []uint64{9}, states: map[uint64]uint64{9: 1}},
			{indexes: []uint64{9}, states: map[uint64]uint64{9: 1}}, {indexes: []uint64{9}, states: map[uint64]uint64{9: 1}}}, 2, []uint64{1}},
		{"no response", [3]*fakePlacement{}, 0, nil},
		{"far apart", [3]*fakePlacement{{indexes: []uint64{90}}, {indexes: []uint64{1, 2}}, nil}, 0, nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			alarms := &fakeAlarms{}
			checker := New(Config{Member: 1, Alarms: alarms, Placement: &fakePlacement{members: members, indexes: []uint64{7, 8, 9}, states: same},
				Logger: zap.NewNop(),
				Conn: func(member uint64) (grpc.ClientConnInterface, error) {
					p := c.others[member-2]
					if p == nil {
						return testutil.ConnFunc(nil), nil
					}
					return stateConn(&server{c: New(Config{Placement: p}), slots: make(chan struct{}, 1)}), nil
				}})
			checker.checkState()
			checker.checkState()
			var diverged []uint64
			for _, a := range alarms.active {
				require.Equal(t, kvdpb.Alarm_CORRUPT, a.Type)
				require.Empty(t, a.Shards, "there is no shard to rebuild")
				diverged = append(diverged, a.Member)
			}
			require.Equal(t, c.diverged, diverged, "told once")
			require.Equal(t, 2*c.compared, checker.Stats().Compared)
		})
	}
}
