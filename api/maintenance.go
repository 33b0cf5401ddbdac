package api

import (
	"cmp"
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/version"
)

// maintenanceServer serves etcd's Maintenance service.
type maintenanceServer struct {
	pb.UnimplementedMaintenanceServer
	headers
	router    Router
	store     Store
	health    Health
	snapshots Snapshots
	guard     Guard
	// timeout limits cluster operations: Alarm, MoveLeader and Downgrade.
	timeout time.Duration
}

// Status implements pb.MaintenanceServer. It works without quorum.
func (s *maintenanceServer) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	st := s.health.Progress()
	resp := &pb.StatusResponse{
		Header:           s.header(st.Revision),
		Version:          version.Etcd(),
		StorageVersion:   version.Cluster(),
		DbSize:           st.DiskBytes,
		DbSizeInUse:      st.LiveBytes,
		DbSizeQuota:      s.guard.Quota(),
		Leader:           s.cluster.SequencerMember(),
		RaftIndex:        st.Applied,
		RaftAppliedIndex: st.Applied,
		RaftTerm:         s.cluster.Term(),
		IsLearner:        isLearner(s.cluster, s.member),
		DowngradeInfo:    &pb.DowngradeInfo{},
	}
	if target := s.cluster.Downgrade(); target != "" {
		resp.DowngradeInfo = &pb.DowngradeInfo{Enabled: true, TargetVersion: target}
	}
	if resp.Leader == 0 {
		resp.Errors = append(resp.Errors, rpctypes.ErrNoLeader.Error())
	}
	if st.Lag != "" {
		resp.Errors = append(resp.Errors, st.Lag)
	}
	for _, a := range AlarmMembers(s.cluster.StandingAlarms()) {
		resp.Errors = append(resp.Errors, a.String())
	}
	return resp, nil
}

// Defragment implements pb.MaintenanceServer. It frees the disk space of compacted data, and blocks
// no other request. As in etcd, the response has no header.
func (s *maintenanceServer) Defragment(ctx context.Context, _ *pb.DefragmentRequest) (*pb.DefragmentResponse, error) {
	if err := s.store.Defragment(ctx); err != nil {
		return nil, err
	}
	return &pb.DefragmentResponse{}, nil
}

// neverCompacted is the compaction revision that etcd reports before the first compaction.
const neverCompacted = -1

// HashKV implements pb.MaintenanceServer.
func (s *maintenanceServer) HashKV(ctx context.Context, req *pb.HashKVRequest) (*pb.HashKVResponse, error) {
	h, err := s.router.HashKV(ctx, req.Revision)
	if err != nil {
		return nil, err
	}
	h.CompactRevision = cmp.Or(h.CompactRevision, neverCompacted)
	return &pb.HashKVResponse{
		Header: s.header(h.Current), Hash: h.Sum, CompactRevision: h.CompactRevision, HashRevision: h.Revision,
	}, nil
}

// Hash implements pb.MaintenanceServer. etcd hashes the whole backend file. kvd hashes the current
// state instead, because garbage collection progresses differently on each replica.
func (s *maintenanceServer) Hash(ctx context.Context, _ *pb.HashRequest) (*pb.HashResponse, error) {
	h, err := s.router.HashKV(ctx, 0)
	if err != nil {
		return nil, err
	}
	return &pb.HashResponse{Header: s.header(h.Current), Hash: h.Sum}, nil
}
