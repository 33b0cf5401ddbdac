package api

import (
	"context"
	"errors"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/sequencer"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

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
		for _, m := range AlarmMembers(s.cluster.StandingAlarms()) {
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
	return slices.ContainsFunc(s.cluster.StandingAlarms(), same)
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
