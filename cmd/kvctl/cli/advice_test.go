package cli

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// If a member rejects a call before the client has written the request, gRPC passes no error to the
// picker. The explanation must then be read from the trailer.
func TestErrorDetailsAreReadFromTrailerAfterEarlyRejection(t *testing.T) {
	refusal, err := status.Convert(rpctypes.ErrGRPCNoLeader).WithDetails(&errdetails.LocalizedMessage{Message: "what to do"})
	require.NoError(t, err)
	sent, err := proto.Marshal(refusal.Proto())
	require.NoError(t, err)
	require.ErrorIs(t, detailedError(balancer.DoneInfo{Trailer: metadata.Pairs(statusTrailer, string(sent))}), refusal.Err())
	require.NoError(t, detailedError(balancer.DoneInfo{}))
}

// The explanation that a member attaches to an error is printed once, and only if the command fails
// with that error.
func TestServerErrorExplanationIsPrintedOnce(t *testing.T) {
	refusal, err := status.Convert(rpctypes.ErrGRPCNoLeader).WithDetails(&errdetails.LocalizedMessage{Locale: "en", Message: "what to do"})
	require.NoError(t, err)
	deferred := &advice{words: map[string]string{}}
	deferred.record(refusal.Err())
	var shown bytes.Buffer
	deferred.explain(&shown, errors.New("etcdserver: no leader"))
	require.Equal(t, "Note: what to do\n", shown.String())
	deferred.explain(&shown, errors.New("another error"))
	deferred.explain(&shown, nil)
	require.Equal(t, "Note: what to do\n", shown.String())

	shown.Reset()
	prompt := &advice{words: map[string]string{}}
	prompt.printImmediately(&shown)
	prompt.record(refusal.Err())
	prompt.record(refusal.Err()) // a retried read gets the same advice again
	prompt.explain(&shown, refusal.Err())
	require.Equal(t, "Note: what to do\n", shown.String())
}

func TestOnlyATimedOutWriteSaysThatItMayBeApplied(t *testing.T) {
	var shown bytes.Buffer
	a := &advice{words: map[string]string{}}
	a.printImmediately(&shown)
	a.recordTimeout(pb.KV_Range_FullMethodName, rpctypes.ErrGRPCTimeout)
	a.recordTimeout(pb.KV_DeleteRange_FullMethodName, rpctypes.ErrGRPCNoLeader)
	a.recordTimeout(pb.KV_DeleteRange_FullMethodName, nil)
	require.Empty(t, shown.String())
	a.recordTimeout(pb.KV_DeleteRange_FullMethodName, rpctypes.ErrGRPCTimeout)
	require.Contains(t, shown.String(), "may still be applied")
}

func TestEveryTimedOutChangeOfKeysLeasesOrUsersIsExplained(t *testing.T) {
	reads := []string{"Range", "LeaseTimeToLive", "LeaseLeases", "AuthStatus", "Authenticate", "UserGet", "UserList", "RoleGet", "RoleList"}
	for _, service := range []grpc.ServiceDesc{pb.KV_ServiceDesc, pb.Lease_ServiceDesc, pb.Auth_ServiceDesc} {
		for _, method := range service.Methods {
			a := &advice{words: map[string]string{}}
			a.recordTimeout("/"+service.ServiceName+"/"+method.MethodName, rpctypes.ErrGRPCTimeout)
			require.Equal(t, slices.Contains(reads, method.MethodName), len(a.words) == 0, method.MethodName)
		}
	}
}

func TestTimedOutAlarmRequestIsExplainedOnlyWhenDisarming(t *testing.T) {
	a := &advice{words: map[string]string{}}
	a.recordTimeout(pb.Maintenance_Alarm_FullMethodName, rpctypes.ErrGRPCTimeout)
	require.Empty(t, a.words)
	a.disarmsAlarms()
	a.recordTimeout(pb.Maintenance_Alarm_FullMethodName, rpctypes.ErrGRPCTimeout)
	require.Len(t, a.words, 1)
}
