package clitest

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// ShardAdmin serves a list of shards and remembers the keys that were split.
type ShardAdmin struct {
	kvdpb.UnimplementedShardAdminServer
	Shards    []*kvdpb.ShardInfo
	SplitKeys [][]byte
}

// List implements kvdpb.ShardAdminServer.
func (f *ShardAdmin) List(context.Context, *kvdpb.ShardListRequest) (*kvdpb.ShardListResponse, error) {
	return &kvdpb.ShardListResponse{Shards: f.Shards}, nil
}

// Show implements kvdpb.ShardAdminServer.
func (f *ShardAdmin) Show(_ context.Context, request *kvdpb.ShardShowRequest) (*kvdpb.ShardShowResponse, error) {
	for _, shard := range f.Shards {
		if shard.Id == request.Id {
			return &kvdpb.ShardShowResponse{Shard: shard}, nil
		}
	}
	return nil, status.Errorf(codes.NotFound, "no shard %d", request.Id)
}

// Rebuild implements kvdpb.ShardAdminServer.
func (f *ShardAdmin) Rebuild(_ context.Context, request *kvdpb.ShardRebuildRequest) (*kvdpb.ShardRebuildResponse, error) {
	if request.MemberId != 0 || request.Id != 2 {
		return nil, status.Error(codes.FailedPrecondition, "kvd: shard is busy")
	}
	response := &kvdpb.ShardRebuildResponse{MemberId: 0xabc}
	if !request.NoWait {
		response.ReplicaId = 7
	}
	return response, nil
}

// Split implements kvdpb.ShardAdminServer.
func (f *ShardAdmin) Split(_ context.Context, request *kvdpb.ShardSplitRequest) (*kvdpb.ShardSplitResponse, error) {
	f.SplitKeys = append(f.SplitKeys, request.Key)
	return &kvdpb.ShardSplitResponse{Left: f.Shards[0], Right: f.Shards[1]}, nil
}

// TwoShards returns a shard that is serving, and a shard whose only replica is down.
func TwoShards() []*kvdpb.ShardInfo {
	replicas := []*kvdpb.ShardReplica{
		{ReplicaId: 1, MemberId: 0xabc, MemberName: "m1"},
		{ReplicaId: 2, MemberId: 0x8e9e05c52164694d},
		{ReplicaId: 3, MemberId: 0xdef, MemberName: "m3", NonVoting: true},
	}
	return []*kvdpb.ShardInfo{
		{Id: 2, End: []byte("a\x00b"), Generation: 3, OwnerMemberId: 0xabc, OwnerMemberName: "m1", Epoch: 7, Replicas: replicas,
			SizeBytes: 12345678, Keys: 1000, Phase: "serving", AppliedIndex: 99, Revision: 55,
			Traffic: &kvdpb.Traffic{Reads: 1.5, Writes: 120.2}},
		{Id: 9, Start: []byte("a\x00b"), EndInternal: true, Generation: 1,
			Replicas:  []*kvdpb.ShardReplica{{ReplicaId: 1, MemberId: 0xabc, MemberName: "m1", Down: true}},
			SizeBytes: -1, Keys: -1, Phase: "unknown", Explanation: "m1\tdown"},
	}
}
