package health

import (
	"context"
	"testing"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
)

func (fakePlacement) Barrier(context.Context) error     { return nil }
func (fakePlacement) ObserveDisk(uint64, time.Duration) {}

// lookAtThree returns the picture of three members with one shard, given their reports on their
// links and the members whose disks hang.
func lookAtThree(t *testing.T, links map[uint64]*kvdpb.FitnessResponse, hung safety.Members) *safety.Picture {
	t.Helper()
	v, d := clusterstate.NewState().View(nil, 5), &kvdpb.Descriptor{Shard: 2}
	for id := uint64(1); id <= 3; id++ {
		v.Members = append(v.Members, &kvdpb.Member{Id: id, Name: name(id), Votes: true})
		d.Replicas = append(d.Replicas, &kvdpb.Replica{Member: id, Replica: id})
	}
	return safety.New(safety.Config{
		Placement: fakePlacement{v}, Logger: zap.NewNop(), Alive: func(uint64) bool { return true },
		Voters:  func() (map[uint64]uint64, error) { return map[uint64]uint64{1: 1, 2: 2, 3: 3}, nil },
		Fitness: func(context.Context) map[uint64]*kvdpb.FitnessResponse { return links },
		Conn: func(member uint64) (grpc.ClientConnInterface, error) {
			return testutil.ConnFunc(func(context.Context, any) (proto.Message, error) {
				if hung[member] {
					return &kvdpb.ReachedResponse{HungMillis: 9000, Unsound: []uint64{1, 2}}, nil
				}
				return &kvdpb.ReachedResponse{}, nil
			}), nil
		},
	}).LookAt(t.Context(), []router.ShardInfo{{Descriptor: d, Status: &kvdpb.ReplicaStatus{Phase: "serving", OwnerMember: 1}}},
		safety.Depth{Tenants: true, Routes: true})
}
