package api

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/sequencer"
	"github.com/kvd-io/kvd/proto/kvdpb"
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
	for _, a := range AlarmMembers(s.cluster.ActiveAlarms()) {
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

// alarmTypes maps etcd's alarm types to kvd's.
var alarmTypes = map[pb.AlarmType]kvdpb.Alarm_Type{
	pb.AlarmType_NOSPACE: kvdpb.Alarm_NO_SPACE,
	pb.AlarmType_CORRUPT: kvdpb.Alarm_CORRUPT,
}

// AlarmMembers converts alarms to etcd's form. Alarms of the same member and type are merged,
// whatever their causes.
func AlarmMembers(standing []*kvdpb.Alarm) []*pb.AlarmMember {
	var shown []*pb.AlarmMember
	for _, a := range standing {
		m := &pb.AlarmMember{MemberID: a.Member}
		for etcd, own := range alarmTypes {
			if own == a.Type {
				m.Alarm = etcd
			}
		}
		if n := len(shown); n > 0 && shown[n-1].MemberID == m.MemberID && shown[n-1].Alarm == m.Alarm {
			continue // the list is sorted by member and type
		}
		shown = append(shown, m)
	}
	return shown
}

// Alarm implements pb.MaintenanceServer.
func (s *maintenanceServer) Alarm(ctx context.Context, req *pb.AlarmRequest) (*pb.AlarmResponse, error) {
	wait, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	resp := &pb.AlarmResponse{Header: s.header(s.store.Report().Revision)}
	kind, known := alarmTypes[req.Alarm]
	alarm := &kvdpb.Alarm{Member: req.MemberID, Type: kind}
	var err error
	switch req.Action {
	case pb.AlarmRequest_GET:
		if err = s.cluster.Barrier(wait); err != nil {
			break
		}
		for _, m := range AlarmMembers(s.cluster.ActiveAlarms()) {
			if req.Alarm == pb.AlarmType_NONE || req.Alarm == m.Alarm {
				resp.Alarms = append(resp.Alarms, m)
			}
		}
	case pb.AlarmRequest_ACTIVATE:
		if !known {
			break
		}
		if err = s.cluster.RaiseAlarm(wait, alarm); err == nil {
			resp.Alarms = append(resp.Alarms, &pb.AlarmMember{MemberID: req.MemberID, Alarm: req.Alarm})
		}
	case pb.AlarmRequest_DEACTIVATE:
		if err = s.cluster.Barrier(wait); err != nil || !s.isActive(alarm) {
			break
		}
		if err = s.cluster.ClearAlarm(wait, alarm, true); err == nil {
			s.guard.Cleared()
			resp.Alarms = append(resp.Alarms, &pb.AlarmMember{MemberID: req.MemberID, Alarm: req.Alarm})
		}
	default:
		err = status.Errorf(codes.InvalidArgument, "kvd: unknown alarm action %d", req.Action)
	}
	if err != nil {
		return nil, clusterError(ctx, err)
	}
	return resp, nil
}

func (s *maintenanceServer) isActive(alarm *kvdpb.Alarm) bool {
	same := func(a *kvdpb.Alarm) bool { return a.Member == alarm.Member && a.Type == alarm.Type }
	return slices.ContainsFunc(s.cluster.ActiveAlarms(), same)
}

// clusterError converts the error of a cluster change to the code and text that etcd's clients
// expect. ctx is the context of the client's call.
func clusterError(ctx context.Context, err error) error {
	var rejected *placement.RejectedError
	switch {
	case ctx.Err() != nil:
		return status.FromContextError(ctx.Err()).Err()
	case errors.As(err, &rejected):
		return status.Errorf(codes.FailedPrecondition, "kvd: %s", rejected.Reason)
	case errors.Is(err, sequencer.ErrClosed):
		return rpctypes.ErrGRPCStopped
	case errors.Is(err, context.DeadlineExceeded):
		return rpctypes.ErrGRPCTimeout
	}
	if _, ok := status.FromError(err); ok {
		return err
	}
	return status.Errorf(codes.Unknown, "kvd: %v", err)
}

// MoveLeader implements pb.MaintenanceServer. The leader is the member that runs the sequencer.
func (s *maintenanceServer) MoveLeader(ctx context.Context, req *pb.MoveLeaderRequest) (*pb.MoveLeaderResponse, error) {
	if s.cluster.SequencerMember() != s.member {
		return nil, rpctypes.ErrGRPCNotLeader
	}
	wait, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	if req.TargetID != s.member {
		if err := s.cluster.MoveSequencer(wait, req.TargetID); err != nil {
			return nil, clusterError(ctx, err)
		}
	}
	return &pb.MoveLeaderResponse{Header: s.header(s.store.Report().Revision)}, nil
}

// Downgrade implements pb.MaintenanceServer. kvd's storage format does not depend on the etcd API
// version, so a downgrade changes no data. The request is only validated and recorded, as in etcd,
// and the Status RPC reports it.
func (s *maintenanceServer) Downgrade(ctx context.Context, req *pb.DowngradeRequest) (*pb.DowngradeResponse, error) {
	wait, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	if err := s.cluster.Barrier(wait); err != nil {
		return nil, clusterError(ctx, err)
	}
	standing := s.cluster.Downgrade()
	switch req.Action {
	case pb.DowngradeRequest_VALIDATE, pb.DowngradeRequest_ENABLE:
		target, err := downgradeTarget(req.Version)
		switch {
		case err != nil:
			return nil, err
		case standing != "" && (req.Action == pb.DowngradeRequest_VALIDATE || standing != target):
			return nil, rpctypes.ErrGRPCDowngradeInProcess
		case req.Action == pb.DowngradeRequest_VALIDATE:
			break
		default:
			if err := s.cluster.SetDowngrade(wait, target); err != nil {
				return nil, clusterError(ctx, err)
			}
		}
	case pb.DowngradeRequest_CANCEL:
		if standing == "" {
			break // as in etcd, this succeeds
		}
		if err := s.cluster.SetDowngrade(wait, ""); err != nil {
			return nil, clusterError(ctx, err)
		}
	default:
		return nil, status.Errorf(codes.InvalidArgument, "kvd: unknown downgrade action %d", req.Action)
	}
	return &pb.DowngradeResponse{Header: s.header(s.store.Report().Revision), Version: majorMinor(version.Cluster())}, nil
}

// downgradeTarget validates a version such as "3.6" or "3.6.0", and returns its long form. As in
// etcd, only the previous minor version is allowed.
func downgradeTarget(v string) (string, error) {
	major, minor, ok := parseVersion(v)
	if !ok {
		return "", rpctypes.ErrGRPCWrongDowngradeVersionFormat
	}
	ownMajor, ownMinor, ok := parseVersion(version.Cluster())
	if !ok {
		return "", rpctypes.ErrGRPCClusterVersionUnavailable
	}
	if major != ownMajor || minor != ownMinor-1 {
		return "", rpctypes.ErrGRPCInvalidDowngradeTargetVersion
	}
	return strconv.FormatInt(major, 10) + "." + strconv.FormatInt(minor, 10) + ".0", nil
}

// parseVersion reads "major.minor" with or without a patch version.
func parseVersion(v string) (major, minor int64, ok bool) {
	parts := strings.Split(v, ".")
	if len(parts) != 2 && len(parts) != 3 {
		return 0, 0, false
	}
	numbers := make([]int64, len(parts))
	for i, part := range parts {
		n, err := strconv.ParseUint(part, 10, 31)
		if err != nil {
			return 0, 0, false
		}
		numbers[i] = int64(n)
	}
	return numbers[0], numbers[1], true
}

func majorMinor(v string) string {
	if cut := strings.LastIndexByte(v, '.'); cut > 0 {
		return v[:cut]
	}
	return v
}
