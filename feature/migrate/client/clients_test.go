package client

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/feature/migrate/fence"
	"github.com/kvd-io/kvd/feature/migrate/source"
)

func TestActivityCountsLeasesLocksAndElections(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintln(w, "etcd_debugging_mvcc_watch_stream_total 0")
		for _, service := range []string{"etcdserverpb.KV", "etcdserverpb.Lease", "v3lockpb.Lock", "v3electionpb.Election", "etcdserverpb.Cluster"} {
			fmt.Fprintf(w, "grpc_server_started_total{grpc_service=%q} 1\n", service)
		}
	}))
	defer server.Close()
	var a activity
	require.NoError(t, a.add(t.Context(), server.Client(), server.URL))
	require.EqualValues(t, 4, a.requests)
}

// oneLease is a source that has one lease.
type oneLease struct {
	pb.UnimplementedLeaseServer
	id int64
}

func (s *oneLease) LeaseLeases(context.Context, *pb.LeaseLeasesRequest) (*pb.LeaseLeasesResponse, error) {
	return &pb.LeaseLeasesResponse{Header: &pb.ResponseHeader{ClusterId: 1}, Leases: []*pb.LeaseStatus{{ID: s.id}}}, nil
}

// replicatorOf runs server until the test ends, and returns a Replicator that uses it as both the
// source and the standby.
func replicatorOf(t *testing.T, server *grpc.Server) *Replicator {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{listener.Addr().String()}})
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return &Replicator{cfg: Config{Source: source.Open(source.Config{Client: client})}, conn: client.ActiveConnection()}
}

func TestClientThatAppearsBeforeTheFenceIsNoticed(t *testing.T) {
	server := grpc.NewServer()
	pb.RegisterLeaseServer(server, &oneLease{id: fence.ProxyLease(7)})
	c := replicatorOf(t, server)

	require.NoError(t, c.checkStillIdle(t.Context(), 7, 5, 5), "the lease of this standby's proxy is no client")
	require.ErrorIs(t, c.checkStillIdle(t.Context(), 7, 5, 6), ErrClients, "a write")
	require.ErrorIs(t, c.checkStillIdle(t.Context(), 1<<40+8, 5, 5), ErrClients, "another lease")
}
