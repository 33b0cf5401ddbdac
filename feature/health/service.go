package health

import (
	"context"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// ServiceSources holds the functions that produce the status reports. All are required.
type ServiceSources struct {
	Status     func(context.Context, *kvdpb.StatusRequest) (*kvdpb.StatusResponse, error)
	SafeToStop func(context.Context, *kvdpb.SafeToStopRequest) (*kvdpb.SafeToStopResponse, error)
	Versions   func(context.Context) placement.Levels
	// Ready returns an error until this member's replicas have caught up. It must not block.
	Ready func() error
}

// NewService returns the feature that serves the Status, SafeToStop and Versions methods, and the
// readiness check caught_up.
func NewService(s ServiceSources) feature.Feature {
	return feature.Feature{
		Methods: []feature.Method{
			feature.Unary(kvdpb.ShardAdmin_Status_FullMethodName,
				feature.Policy{Cost: feature.Essential, Availability: feature.OnLearners, Waits: true},
				s.Status),
			feature.Unary(kvdpb.ShardAdmin_SafeToStop_FullMethodName,
				feature.Policy{Cost: feature.Essential, Availability: feature.OnLearners},
				s.SafeToStop),
			feature.Unary(kvdpb.ShardAdmin_Versions_FullMethodName,
				feature.Policy{Cost: feature.Essential, Availability: feature.WithoutQuorum},
				s.versions),
		},
		Readiness: map[string]feature.Check{"caught_up": s.caughtUp},
	}
}

func (s ServiceSources) versions(ctx context.Context, _ *kvdpb.VersionsRequest) (*kvdpb.VersionsResponse, error) {
	l := s.Versions(ctx)
	resp := &kvdpb.VersionsResponse{Level: uint32(l.Level), HeldBack: l.HeldBack}
	for _, m := range l.Members {
		resp.Members = append(resp.Members, &kvdpb.MemberVersion{
			MemberId: m.Member.Id, Name: m.Member.Name, Version: m.Version, Connected: m.Err == nil,
			NewestLevel: uint32(m.Newest), StampedLevel: uint32(m.Recorded),
		})
	}
	return resp, nil
}

// caughtUp is a readiness check that fails until this member's replicas have caught up. It keeps a
// rolling restart from moving on to the next member too early.
func (s ServiceSources) caughtUp(context.Context) error {
	if err := s.Ready(); err != nil {
		return fmt.Errorf("%w. If this persists, run kvctl status", err)
	}
	return nil
}

// refuseSafeToStop is the SafeToStop method of a tenant.
func refuseSafeToStop(context.Context, *kvdpb.SafeToStopRequest) (*kvdpb.SafeToStopResponse, error) {
	return nil, status.Error(codes.Unimplemented, "kvd: a tenant cannot tell whether a member is safe to stop, because other clusters run "+
		"there too: ask the host cluster, with no tenant selected")
}
