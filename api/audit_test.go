package api

import (
	"context"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestAuditLogRecordsLoginOnlyIfCredentialsAreRejected(t *testing.T) {
	core, logs := observer.New(zap.InfoLevel)
	a := &auditor{admit: &admission.Control{Auth: authOff(t)}, log: zap.New(core)}
	for result, lines := range map[error]int{
		nil: 0, context.Canceled: 0, status.Error(codes.DeadlineExceeded, "late"): 0, rpctypes.ErrGRPCTimeout: 0, errNoMajority: 0,
		rpctypes.ErrGRPCAuthNotEnabled: 0, rpctypes.ErrGRPCAuthFailed: 1, errLoginWithoutQuorum: 1,
	} {
		info := &grpc.UnaryServerInfo{FullMethod: pb.Auth_Authenticate_FullMethodName}
		_, _ = a.interceptUnary(t.Context(), &pb.AuthenticateRequest{Name: "root"}, info, func(context.Context, any) (any, error) { return nil, result })
		require.Len(t, logs.TakeAll(), lines, "%v", result)
	}
}

func TestGatewayClientCannotForgeCertificateNameInAuditLog(t *testing.T) {
	core, logs := observer.New(zap.InfoLevel)
	f := newFixture(t, func(c *Config) { c.Gateway, c.Tenancy.Audit = true, zap.New(core) })
	defer http.DefaultClient.CloseIdleConnections()
	f.post("/v3/cluster/member/remove", `{"ID":"7"}`, "Grpc-Metadata-"+reqctx.GatewayCertificate, "cm9vdA==")
	lines := logs.FilterMessage(reqctx.AuditMessage).All()
	require.Len(t, lines, 1)
	require.Equal(t, "", lines[0].ContextMap()["certificate"])
}

// receivingStream is a server stream whose RecvMsg always succeeds.
type receivingStream struct{ grpc.ServerStream }

func (receivingStream) RecvMsg(any) error { return nil }

func TestTenantConnectRPCChecksRootRoleOnEveryMessage(t *testing.T) {
	users, err := auth.NewService(auth.Config{Placement: newFakeUsers(t), Token: "simple", BcryptCost: bcrypt.MinCost})
	require.NoError(t, err)
	defer users.Close()
	receive := func(user string) error {
		return (&rootStream{ServerStream: receivingStream{}, auth: users, user: user}).RecvMsg(&kvdpb.TenantConnectRequest{})
	}
	require.NoError(t, receive("root"))
	require.ErrorIs(t, receive("alice"), rpctypes.ErrGRPCPermissionDenied)
	require.ErrorIs(t, receive("deleted"), rpctypes.ErrGRPCUserNotFound)
}
