package main

import (
	"context"
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/cmd/kvctl/clitest"
)

// fakeMaintenance is a Maintenance service that reports the given alarms.
type fakeMaintenance struct {
	etcdserverpb.UnimplementedMaintenanceServer
	alarms []*etcdserverpb.AlarmMember
}

func (f fakeMaintenance) Alarm(context.Context, *etcdserverpb.AlarmRequest) (*etcdserverpb.AlarmResponse, error) {
	return &etcdserverpb.AlarmResponse{Alarms: f.alarms}, nil
}

func (fakeMaintenance) Status(context.Context, *etcdserverpb.StatusRequest) (*etcdserverpb.StatusResponse, error) {
	return &etcdserverpb.StatusResponse{Header: &etcdserverpb.ResponseHeader{MemberId: 0xabc}, Version: "3.7.3", DbSize: 1}, nil
}

func TestEndpointCommandsReportUnreachableEndpoints(t *testing.T) {
	serveHealth := func(alarms ...*etcdserverpb.AlarmMember) string {
		return clitest.ServeAlso(t, nil, func(s *grpc.Server) {
			etcdserverpb.RegisterKVServer(s, fakeKV{})
			etcdserverpb.RegisterMaintenanceServer(s, fakeMaintenance{alarms: alarms})
		})
	}
	sound, full := serveHealth(), serveHealth(&etcdserverpb.AlarmMember{Alarm: etcdserverpb.AlarmType_NOSPACE})
	all := []string{"--endpoints", sound + "," + clitest.UnreachableEndpoint + "," + full}

	out, _, code := kvctl(append(all, "endpoint", "health", "-w", "json")...)
	require.Equal(t, cobrautl.ExitError, code)
	var healths []health
	require.NoError(t, json.Unmarshal([]byte(out), &healths))
	require.Len(t, healths, 3)
	for i := range healths {
		require.NotEmpty(t, healths[i].Took)
		healths[i].Took = ""
	}
	require.Equal(t, []health{
		{Endpoint: sound, Healthy: true},
		{Endpoint: clitest.UnreachableEndpoint, Error: "connection refused: no member is listening at this address"},
		{Endpoint: full, Error: "Active Alarm(s): NOSPACE "},
	}, healths)

	out, errs, code := kvctl(append(all, "endpoint", "health")...)
	require.Equal(t, cobrautl.ExitError, code)
	require.Contains(t, out, sound+" is healthy: successfully committed proposal: took = ")
	require.Contains(t, errs, clitest.UnreachableEndpoint+" is unhealthy: failed to commit proposal: connection refused")
	_, errs, code = kvctl("--endpoints", sound, "endpoint", "health", "-w", "fields")
	require.Zero(t, code, errs)

	out, errs, code = kvctlProcess(t, "", append(all, "endpoint", "status")...)
	require.Equal(t, cobrautl.ExitError, code)
	require.Contains(t, out, sound+", abc, 3.7.3, ")
	require.Contains(t, out, full+", abc, 3.7.3, ")
	require.Equal(t,
		"Failed to get the status of endpoint 127.0.0.1:1 (connection refused: no member is listening at this address)\n", errs)
}
