package api

import (
	"context"
	"maps"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/admission/limit"
	"github.com/kvd-io/kvd/api/codec"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/feature/diagnostics"
	"github.com/kvd-io/kvd/feature/diagnostics/usage"
	"github.com/kvd-io/kvd/feature/history"
	"github.com/kvd-io/kvd/feature/migrate"
	"github.com/kvd-io/kvd/feature/tenant"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// withAllFeatures returns a Config that enables every optional service and HTTP route. Their
// implementations are stubs that must not be called.
func withAllFeatures(t *testing.T) Config {
	cfg := newFixture(t, nil).server.cfg
	cfg.Ports, cfg.Usage = nil, usage.New(usage.Config{}) // the fixture's server is running its recorder
	cfg.add(
		history.NewService(history.Reader{}, nil), history.NewUndo(struct{ history.Router }{}, cfg.Leases, nil),
		migrate.NewService(kvdpb.UnimplementedStandbyAdminServer{}), tenant.NewService(kvdpb.UnimplementedTenantAdminServer{}),
	)
	withConsole(&cfg)
	withDebug(&cfg, diagnostics.DebugConfig{Pprof: true, Traces: true})
	return cfg
}

// TestEveryGRPCMethodHasValidPolicy checks that every registered gRPC method has a valid
// feature.Policy, and that every policy belongs to a registered method.
func TestEveryGRPCMethodHasValidPolicy(t *testing.T) {
	s, err := New(withAllFeatures(t))
	require.NoError(t, err)
	defer s.Stop(0)
	var registered []string
	for service, info := range s.grpc.GetServiceInfo() {
		for _, m := range info.Methods {
			name := "/" + service + "/" + m.Name
			registered = append(registered, name)
			require.NoError(t, checkPolicy(s.features.policies.of(name), m.IsClientStream || m.IsServerStream), name)
		}
	}
	require.ElementsMatch(t, slices.AppendSeq(slices.Collect(maps.Keys(etcdPolicies)), maps.Keys(s.features.policies)), registered)
}

// limitedTenant returns the limit interceptor of a tenant whose traffic limit is 100 KiB per
// second.
func limitedTenant(ctx context.Context, admitAuth func() error) *budget {
	l := limit.New()
	l.Set([]*kvdpb.Limit{{Name: "tenant", Bytes: 100 << 10}}, 1)
	admit := &admission.Control{Limiter: l, TenantLimit: "tenant", Tenant: admission.NewHost(1).Tenant()}
	return &budget{admit: admit, admitAuth: admitAuth, stopping: ctx}
}

type discardingStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s discardingStream) Context() context.Context { return s.ctx }
func (discardingStream) SendMsg(any) error          { return nil }

func asAdministrator(ctx context.Context) context.Context {
	admin := reqctx.Administrator{Caller: reqctx.Caller{User: "alice"}}
	return peer.NewContext(ctx, &peer.Peer{AuthInfo: admin, Addr: &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 7}})
}

func TestSnapshotAndWatchStreamsObeyTenantTrafficLimit(t *testing.T) {
	for method, chunk := range map[string]any{
		pb.Maintenance_Snapshot_FullMethodName: &pb.SnapshotResponse{Blob: make([]byte, 100<<10)},
		pb.Watch_Watch_FullMethodName:          &codec.Watch{Events: [][]byte{make([]byte, 100<<10)}},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := limitedTenant(t.Context(), nil)
			sendTen := func(ctx context.Context) time.Duration {
				began := time.Now()
				require.NoError(t, b.interceptStream(nil, discardingStream{ctx: ctx}, &grpc.StreamServerInfo{FullMethod: method},
					func(_ any, ss grpc.ServerStream) error {
						for range 10 {
							require.NoError(t, ss.SendMsg(chunk))
						}
						return nil
					}))
				return time.Since(began)
			}
			require.InDelta(t, 9, sendTen(t.Context()).Seconds(), 0.5, method)
			require.Zero(t, sendTen(asAdministrator(t.Context())), method)
		})
	}
}

func TestTenantClientsSaveOneSnapshotAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, files, finish := limitedTenant(t.Context(), nil), make(chan struct{}, 4), make(chan struct{})
		for _, ctx := range []context.Context{t.Context(), t.Context(), t.Context(), asAdministrator(t.Context())} {
			go b.interceptStream(nil, discardingStream{ctx: ctx}, &grpc.StreamServerInfo{FullMethod: pb.Maintenance_Snapshot_FullMethodName},
				func(any, grpc.ServerStream) error {
					files <- struct{}{}
					<-finish
					return nil
				})
		}
		synctest.Wait()
		require.Len(t, files, 2, "one for the clients and one for the administrator")
		close(finish)
		synctest.Wait()
		require.Len(t, files, 4)
	})
}

func TestStatusAndDeletesSucceedWhenTrafficLimitIsExhausted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := limitedTenant(t.Context(), func() error { return rpctypes.ErrGRPCNoSpace })
		call := func(method string) error {
			_, err := b.interceptUnary(t.Context(), nil, &grpc.UnaryServerInfo{FullMethod: method}, func(context.Context, any) (any, error) { return nil, nil })
			return err
		}
		del := []*pb.RequestOp{{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: []byte("k")}}}}
		get := []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("k")}}}}
		deleteAndRead := func(bytes int) error {
			bill, err := b.admit.Limit(t.Context(), &pb.TxnRequest{Success: del, Failure: get}, 0, limit.QueueTimeout)
			bill.Read(bytes)
			return err
		}
		require.ErrorIs(t, call(pb.Auth_RoleAdd_FullMethodName), rpctypes.ErrGRPCNoSpace)
		require.NoError(t, deleteAndRead(1<<20))
		require.ErrorContains(t, call(pb.Lease_LeaseLeases_FullMethodName), "too many requests")
		require.NoError(t, call(pb.Maintenance_Status_FullMethodName))
		require.NoError(t, deleteAndRead(10<<20), "a deletion passes an exhausted limit")
		require.ErrorContains(t, deleteAndRead(0), "too many requests", "but cannot be used to read without bounds")
		_, err := b.admit.Limit(t.Context(), &pb.TxnRequest{Success: del}, 0, limit.QueueTimeout)
		require.NoError(t, err)
	})
}

func TestAuditLogRecordsAdminCallsAndFailedLogins(t *testing.T) {
	core, logs := observer.New(zap.InfoLevel)
	features, err := combine([]feature.Feature{tenant.NewService(kvdpb.UnimplementedTenantAdminServer{})})
	require.NoError(t, err)
	a := &auditor{admit: &admission.Control{Auth: authOff(t)}, policies: features.policies, log: zap.New(core)}
	call := func(method string, req any, result error) []observer.LoggedEntry {
		_, _ = a.interceptUnary(asAdministrator(t.Context()), req, &grpc.UnaryServerInfo{FullMethod: method},
			func(context.Context, any) (any, error) { return nil, result })
		return logs.TakeAll()
	}
	require.Equal(t, "a", call(kvdpb.TenantAdmin_Delete_FullMethodName, &kvdpb.TenantDeleteRequest{Name: "a"}, nil)[0].ContextMap()["tenant"])
	a.tenant = func() string { return "b" }
	require.Equal(t, map[string]any{
		"action": "Auth/UserAdd", "target": "bob", "result": "OK", "user": "alice", "certificate": "", "host-administrator": true,
		"remote-addr": "192.0.2.1:7", "tenant": "b",
	}, call(pb.Auth_UserAdd_FullMethodName, &pb.AuthUserAddRequest{Name: "bob", Password: "secret"}, nil)[0].ContextMap())
	login := &pb.AuthenticateRequest{Name: "bob", Password: "secret"}
	require.Empty(t, call(pb.Auth_Authenticate_FullMethodName, login, nil))
	require.Equal(t, "InvalidArgument", call(pb.Auth_Authenticate_FullMethodName, login, rpctypes.ErrGRPCAuthFailed)[0].ContextMap()["result"])
	require.Empty(t, call(pb.Maintenance_Alarm_FullMethodName, &pb.AlarmRequest{}, nil))
	require.Len(t, call(pb.Maintenance_Alarm_FullMethodName, &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE}, nil), 1)
}

func TestFrozenSnapshotDownloadEndsOnlyIfAnotherWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := limitedTenant(t.Context(), nil)
		b.admit.Memory = memlimit.NewPools(256 << 20).Open()
		frozen, err := b.admit.Tenant.Await(t.Context(), admission.Snapshot, 1)
		require.NoError(t, err)
		b.admit.Memory.Download(frozen.Release).Begin()
		time.Sleep(10 * time.Second)
		b.admit.Memory.EvictStalled() // for a watch
		b.admit.Memory.Sender(func() { t.Error("a watch was disconnected for a download") }).Begin()

		began, info := time.Now(), &grpc.StreamServerInfo{FullMethod: pb.Maintenance_Snapshot_FullMethodName}
		require.NoError(t, b.interceptStream(nil, discardingStream{ctx: t.Context()}, info, func(any, grpc.ServerStream) error { return nil }))
		require.Equal(t, 20*time.Second, time.Since(began))
	})
}
