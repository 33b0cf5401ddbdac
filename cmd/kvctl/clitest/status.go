package clitest

import (
	"context"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// StatusServer returns a fixed response or, if Silent is set, blocks until the call is canceled.
type StatusServer struct {
	kvdpb.UnimplementedShardAdminServer
	Response *kvdpb.StatusResponse
	Err      error
	Silent   bool
}

// Status implements kvdpb.ShardAdminServer.
func (f *StatusServer) Status(ctx context.Context, _ *kvdpb.StatusRequest) (*kvdpb.StatusResponse, error) {
	if f.Silent {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return f.Response, f.Err
}

// HealthyStatus returns the status of a three-member cluster that reports no problems.
func HealthyStatus() *kvdpb.StatusResponse {
	return &kvdpb.StatusResponse{
		MemberId: 1, LeaderMemberId: 1, Voters: 3, VotersUp: 3, Level: 1, Groups: 6, Shards: &kvdpb.ShardCounts{Total: 5, Serving: 5},
		Members: []*kvdpb.MemberStatus{
			{MemberId: 1, Name: "m1", Up: true, Seconds: 7200, Version: "1.2", Owned: 5, Replicas: 5, Report: &kvdpb.MemberReport{
				StoreBytes: 1e6, Disks: []*kvdpb.DiskRoom{{Total: 100e9, Free: 50e9}}, Certificates: []*kvdpb.CertificateLife{{LeftSeconds: 864000}}}},
			{MemberId: 0xabc, Name: "m\x1b2", Seconds: 30, Replicas: 5},
			{MemberId: 0xdef, Name: "m3", Up: true, Seconds: -1},
		},
	}
}
