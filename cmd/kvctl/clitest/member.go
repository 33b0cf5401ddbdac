package clitest

import (
	"context"
	"crypto/sha256"
	"testing"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// Member is a fake member that serves a snapshot and a status.
type Member struct {
	etcdserverpb.UnimplementedMaintenanceServer
	Response *etcdserverpb.StatusResponse
	Content  string
	Damaged  bool
}

// Status implements etcdserverpb.MaintenanceServer.
func (m *Member) Status(context.Context, *etcdserverpb.StatusRequest) (*etcdserverpb.StatusResponse, error) {
	return m.Response, nil
}

// Snapshot implements etcdserverpb.MaintenanceServer.
func (m *Member) Snapshot(_ *etcdserverpb.SnapshotRequest, stream etcdserverpb.Maintenance_SnapshotServer) error {
	sum := sha256.Sum256([]byte(m.Content))
	if m.Damaged {
		sum[0]++
	}
	for _, blob := range [][]byte{[]byte(m.Content), sum[:]} {
		if err := stream.Send(&etcdserverpb.SnapshotResponse{Blob: blob, Version: "3.7.0"}); err != nil {
			return err
		}
	}
	return nil
}

// Serve starts a server for the member, and returns its address.
func (m *Member) Serve(t *testing.T) string {
	return ServeAlso(t, nil, func(s *grpc.Server) { etcdserverpb.RegisterMaintenanceServer(s, m) })
}

// MemberStatus returns a member's response to etcd's Status call.
func MemberStatus(member, leader uint64, revision int64) *etcdserverpb.StatusResponse {
	return &etcdserverpb.StatusResponse{Header: &etcdserverpb.ResponseHeader{MemberId: member, Revision: revision}, Leader: leader}
}
